// What the components that display one key share: its pending change, and the queries that a change outdates.

import type { Change } from './key-changes'
import type { Key } from './keyspace'
import { Query } from './query.svelte'

export class KeyEditor {
  /** The change whose dialog is open. */
  change = $state.raw<Change | null>(null)
  #queries: Pick<Query<unknown>, 'refresh'>[] = []

  constructor(readonly key: Key) {}

  /** Creates a query that `reload` repeats. Must be called during component initialization. */
  query<T>(load: () => Promise<T>, subject?: () => string): Query<T> {
    const query = new Query<T>(load, 0, subject)
    $effect(() => {
      this.#queries.push(query)
      return () => this.#queries.splice(this.#queries.indexOf(query), 1)
    })
    return query
  }

  open = (change: Change): void => {
    this.change = change
  }

  close = (): void => {
    this.change = null
  }

  reload = (): Promise<unknown> => Promise.all(this.#queries.map((query) => query.refresh()))
}
