// One search for keys on all shards. It scans only as far as the requested page needs.

import { unescapeBytes, type Bytes } from './bytes'
import { cluster } from './cluster.svelte'
import { runOnShard, type Key } from './keyspace'
import { isError, items, text, throwOnError } from './reply'

export const KEYS_PER_PAGE = 50
/** `COUNT` doubles up to this limit while a page is not full. It bounds how long one `SCAN` occupies a node. */
const SCAN_COUNT_MAX = 5000

/** `type` is empty if it could not be read, and `none` if the key no longer exists. */
export type ListedKey = Key & { type: string; ttlMs: number }

export class KeySearch {
  page = $state(0)
  rows = $state.raw<ListedKey[]>([])
  foundCount = $state(0)
  /** An estimate of the keys examined so far. */
  scannedCount = $state(0)
  isComplete = $state(false)
  isBusy = $state(false)
  /** The failures of the last `show`, by shard ID. The next one retries these shards. */
  errors = $state<Record<string, string>>({})
  #isStopped = false
  /** By name, because `SCAN` may return a key twice. */
  #found = new Map<Bytes, Key>()
  /** The cursors of the unfinished shards. */
  #cursors: Map<string, string>
  #db: string
  #filter: Bytes[]

  /** An empty `pattern` or `type` matches all keys. */
  constructor(db: string, pattern: string, type: string) {
    this.#db = db
    this.#filter = ['MATCH', unescapeBytes(pattern || '*', '\\'), ...(type ? ['TYPE', type] : [])]
    this.#cursors = new Map(cluster.status!.shards.filter((shard) => shard.slot_count).map(({ id }) => [id, '0']))
  }

  stop = () => void (this.#isStopped = true)

  async show(page = this.page) {
    if (this.isBusy) return
    ;[this.isBusy, this.#isStopped, this.errors] = [true, false, {}]
    const end = (page + 1) * KEYS_PER_PAGE
    // One more key proves that there is a next page.
    await this.#onShards(this.#cursors.keys(), (shard) => this.#scan(shard, end + 1))
    const rows = [...this.#found.values()].slice(end - KEYS_PER_PAGE, end).map((key) => ({ ...key, type: '', ttlMs: -1 }))
    await this.#onShards(new Set(rows.map((row) => row.shard)), (shard) => this.#describe(shard, rows.filter((row) => row.shard === shard)))
    this.rows = rows.sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }))
    ;[this.page, this.isComplete, this.isBusy] = [page, !this.#cursors.size, false]
  }

  /** Replaces the listed type and TTL of a key with newer ones. */
  update(key: ListedKey) {
    this.rows = this.rows.map((row) => (row.db === key.db && row.name === key.name ? key : row))
  }

  #onShards(shards: Iterable<string>, task: (shard: string) => Promise<void>) {
    return Promise.all([...shards].map((shard) => task(shard).catch((error) => (this.errors[shard] = cluster.handleError(error)))))
  }

  async #scan(shard: string, wanted: number) {
    let count = KEYS_PER_PAGE
    while (this.#cursors.has(shard) && this.#found.size < wanted && !this.#isStopped) {
      const command = ['SCAN', this.#cursors.get(shard)!, 'COUNT', String(count), ...this.#filter]
      const [cursor, names] = items(throwOnError(await runOnShard(shard, this.#db, [command]))[0])
      for (const name of items(names).map(text)) this.#found.set(name, { db: this.#db, name, shard })
      if (cursor === '0') this.#cursors.delete(shard)
      else this.#cursors.set(shard, text(cursor))
      this.foundCount = this.#found.size
      this.scannedCount += count
      count = Math.min(2 * count, SCAN_COUNT_MAX)
    }
  }

  async #describe(shard: string, rows: ListedKey[]) {
    const replies = await runOnShard(shard, this.#db, rows.flatMap(({ name }) => [['TYPE', name], ['PTTL', name]]))
    for (const row of rows) {
      const [type, ttl] = replies.splice(0, 2)
      if (!isError(type)) Object.assign(row, { type: text(type), ttlMs: Number(ttl) })
    }
  }
}
