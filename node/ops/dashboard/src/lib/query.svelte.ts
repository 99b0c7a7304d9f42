// Reactive result of a request, optionally polled while its component is mounted and the page is visible.

import { untrack } from 'svelte'
import { cluster } from './cluster.svelte'

export class Query<T> {
  value = $state.raw<T | null>(null)
  errorMessage = $state('')
  /** Not `$state`, so that a completed request does not rerun effects. */
  #isBusy = false
  /** A refresh was requested while a request was in flight. */
  #isStale = false
  #load: () => Promise<T>

  /** Must be called during component initialization. Without `periodMs`, fetches once. */
  constructor(load: () => Promise<T>, periodMs = 0) {
    this.#load = load
    $effect(() => {
      untrack(this.refresh)
      if (!periodMs) return
      const timer = setInterval(() => document.hidden || this.#isBusy || this.refresh(), periodMs)
      return () => clearInterval(timer)
    })
  }

  refresh = async () => {
    if (this.#isBusy) {
      this.#isStale = true
      return
    }
    this.#isBusy = true
    try {
      this.value = await this.#load()
      this.errorMessage = ''
    } catch (error) {
      this.errorMessage = cluster.handleError(error)
    }
    this.#isBusy = false
    if (!this.#isStale) return
    this.#isStale = false
    await this.refresh()
  }
}
