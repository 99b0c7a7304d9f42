// The reactive result of a request.

import { untrack } from 'svelte'
import { PartialResult, valueOf, type Data } from './data'
import { user } from './user.svelte'

export class Query<T> {
  data = $state.raw<Data<T>>({ state: 'loading' })
  #loadedAt = 0
  /** Counts the requests. Only the newest one may set `data`. */
  #requestCount = 0
  #isBusy = false
  #load: () => Promise<T | PartialResult<T>>

  /**
   * Must be called during component initialization. With `periodMs`, it repeats the request while the
   * page is visible. When `subject` returns something else, the value is discarded and loaded again.
   */
  constructor(load: () => Promise<T | PartialResult<T>>, periodMs = 0, subject: () => string = () => '') {
    this.#load = load
    const currentSubject = $derived(subject())
    $effect(() => {
      void currentSubject
      this.data = { state: 'loading' }
      untrack(this.refresh)
      if (!periodMs) return
      const timer = setInterval(() => document.hidden || this.#isBusy || this.refresh(), periodMs)
      return () => clearInterval(timer)
    })
  }

  /** Undefined while it is loading, or if it has never loaded. Display it through `DataView`. */
  get value(): T | undefined {
    return valueOf(this.data)
  }

  refresh = async (): Promise<void> => {
    const request = ++this.#requestCount
    this.#isBusy = true
    const [outcome] = await Promise.allSettled([this.#load()])
    if (request !== this.#requestCount) return
    this.#isBusy = false
    if (outcome.status === 'rejected') {
      const error = user.handleError(outcome.reason)
      this.data = 'value' in this.data ? { state: 'stale', value: this.data.value, at: this.#loadedAt, error } : { state: 'failed', error }
      return
    }
    const { value, gaps } = outcome.value instanceof PartialResult ? outcome.value : new PartialResult(outcome.value as T)
    this.data = gaps.length ? { state: 'partial', value, gaps } : { state: 'current', value }
    this.#loadedAt = Date.now()
  }
}
