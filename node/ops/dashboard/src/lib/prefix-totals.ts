// Sums the memory of keys by their prefix, in bounded memory.

import type { Bytes } from './bytes'
import type { Key } from './keyspace'

/** At twice this number, the smaller half is merged into the rest. */
const PREFIXES_KEPT = 1000
const PREFIX_BYTES_MAX = 256

export type Total = { keyCount: number; bytes: number }
/** `prefix` ends with the first colon of the names. It is empty for names without one. */
export type PrefixTotal = Total & { db: number; prefix: Bytes }

export type PrefixSummary = {
  largest: PrefixTotal[]
  rest: Total
  /** If it is false, `rest` may include some keys of the largest prefixes. */
  isExact: boolean
}

const sum = (totals: Total[]): Total => ({
  keyCount: totals.reduce((count, total) => count + total.keyCount, 0),
  bytes: totals.reduce((bytes, total) => bytes + total.bytes, 0),
})

export class PrefixTotals {
  #totals = new Map<string, PrefixTotal>()
  #rest: Total = { keyCount: 0, bytes: 0 }
  #isExact = true

  add({ db, name }: Key, bytes: number): void {
    const prefix = name.slice(0, name.indexOf(':') + 1)
    if (prefix.length > PREFIX_BYTES_MAX) {
      this.#rest = sum([this.#rest, { keyCount: 1, bytes }])
      return
    }
    const id = `${db}:${prefix}`
    const total = this.#totals.get(id) ?? { db, prefix, keyCount: 0, bytes: 0 }
    this.#totals.set(id, { ...total, keyCount: total.keyCount + 1, bytes: total.bytes + bytes })
    if (this.#totals.size < 2 * PREFIXES_KEPT) return
    const { largest, rest } = this.summarize(PREFIXES_KEPT)
    this.#totals = new Map(largest.map((kept) => [`${kept.db}:${kept.prefix}`, kept]))
    this.#rest = rest
    this.#isExact = false
  }

  summarize(count: number): PrefixSummary {
    const sorted = [...this.#totals.values()].sort((a, b) => b.bytes - a.bytes)
    return { largest: sorted.slice(0, count), rest: sum([this.#rest, ...sorted.slice(count)]), isExact: this.#isExact }
  }
}
