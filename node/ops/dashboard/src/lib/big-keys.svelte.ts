// A throttled scan of all databases for the largest keys, the most frequently used keys, and the memory by prefix.

import type { Bytes } from './bytes'
import type { Data } from './data'
import { fetchDatabases } from './databases'
import { pluralize } from './format'
import { fetchFacts, isCommandDenied, isKeyDenied, runCommands, scanKeys, type Key, type KeyFacts } from './keyspace'
import { PrefixTotals, type PrefixSummary } from './prefix-totals'
import { isError, text } from './reply'
import { user } from './user.svelte'

/** With the pause after each step, a scan reads a few thousand keys per second. */
const SCAN_COUNT = 1000
const PAUSE_MS = 100
const TOP_KEYS = 50
const TOP_PREFIXES = 20

export type Metric = 'bytes' | 'frequency'
export type MeasuredKey = Key & KeyFacts & { bytes: number; frequency?: number }

export type ScanResult = {
  /** The top keys by either metric. */
  keys: MeasuredKey[]
  prefixes: PrefixSummary
  hasFrequency: boolean
}

export const topKeys = (keys: MeasuredKey[], metric: Metric): MeasuredKey[] =>
  keys.toSorted((a, b) => (b[metric] ?? -1) - (a[metric] ?? -1)).slice(0, TOP_KEYS)

export class BigKeyScan {
  data = $state.raw<Data<ScanResult>>({ state: 'loading' })
  isRunning = $state(true)
  /** Excludes the keys outside the user's patterns. */
  measuredCount = $state(0)
  /** From 0 to 1. Undefined if the number of keys is unknown. */
  progress = $state<number>()

  #isStopped = false
  #keys: MeasuredKey[] = []
  #prefixes = new PrefixTotals()
  /** Undefined until a key has been tried. */
  #hasFrequency: boolean | undefined
  /** Why databases are missing. */
  #databaseGaps: string[] = []
  #unmeasured = { count: 0, error: '' }

  stop = (): void => {
    this.#isStopped = true
  }

  async run(): Promise<void> {
    try {
      const isComplete = await this.#scanDatabases()
      this.#display(isComplete ? '' : 'the scan was stopped.')
    } catch (error) {
      const message = user.handleError(error)
      if (this.measuredCount) this.#display(`the scan has failed. ${message}`)
      else this.data = { state: 'failed', error: message }
    }
    this.isRunning = false
  }

  /** Returns false if it was stopped. */
  async #scanDatabases(): Promise<boolean> {
    const { value: databases, gaps } = await fetchDatabases()
    this.#databaseGaps = gaps.map(({ reason }) => reason)
    const keyCount = databases.reduce((count, database) => count + (database.keyCount ?? 0), 0)
    let scannedCount = 0
    for (const { db } of databases) {
      let cursor: string | null = '0'
      while (cursor !== null) {
        if (this.#isStopped) return false
        const { names, next } = await scanKeys(db, cursor, SCAN_COUNT)
        await this.#add(db, await this.#measure(db, names))
        cursor = next
        scannedCount += names.length
        if (keyCount) this.progress = Math.min(1, scannedCount / keyCount)
        this.#display('the scan is in progress.')
        await new Promise((resolve) => setTimeout(resolve, PAUSE_MS))
      }
    }
    return true
  }

  /** Omits the keys that have expired meanwhile, and those outside the user's patterns. */
  async #measure(db: number, names: Bytes[]): Promise<MeasuredKey[]> {
    const sizes = await runCommands(db, names.map((name) => ['MEMORY', 'USAGE', name]))
    const keys: MeasuredKey[] = []
    for (const [index, name] of names.entries()) {
      const size = sizes[index]
      if (isCommandDenied(size)) throw new Error(text(size))
      if (typeof size === 'number') keys.push({ db, name, bytes: size })
      else if (isError(size) && !isKeyDenied(size)) this.#unmeasured = { count: this.#unmeasured.count + 1, error: size.error }
    }
    const readFrequencies = (sample: Key[]) => runCommands(db, sample.map(({ name }) => ['OBJECT', 'FREQ', name]))
    // The command fails without an LFU policy. Asking for the policy would need the permission for CONFIG.
    if (keys.length) this.#hasFrequency ??= await readFrequencies(keys.slice(0, 1)).then(([reply]) => (reply === null ? undefined : !isError(reply)))
    const frequencies = this.#hasFrequency ? await readFrequencies(keys) : []
    return keys.map((key, index) => ({ ...key, frequency: typeof frequencies[index] === 'number' ? frequencies[index] : undefined }))
  }

  async #add(db: number, measured: MeasuredKey[]): Promise<void> {
    // SCAN may return a key twice.
    const known = this.#keys.filter((key) => key.db === db).map(({ name }) => name)
    const keys = measured.filter(({ name }) => !known.includes(name))
    const candidates = [...this.#keys, ...keys]
    const largest = topKeys(candidates, 'bytes')
    const hottest = this.#hasFrequency ? topKeys(candidates, 'frequency') : []
    const top = [...largest, ...hottest.filter((key) => !largest.includes(key))]
    const newcomers = keys.filter((key) => top.includes(key))
    const facts = await fetchFacts(db, newcomers.map(({ name }) => name))
    for (const [index, key] of newcomers.entries()) Object.assign(key, facts[index])
    for (const key of keys) this.#prefixes.add(key, key.bytes)
    this.#keys = top
    this.measuredCount += keys.length
  }

  /** `interruption` tells why some keys have not been scanned. */
  #display(interruption: string): void {
    const reasons = [interruption, ...this.#databaseGaps]
    if (this.#unmeasured.count) reasons.push(`${pluralize(this.#unmeasured.count, 'key')} could not be measured. ${this.#unmeasured.error}`)
    const factsError = this.#keys.find(({ error }) => error)?.error
    if (factsError) reasons.push(`some types or TTLs are unknown. ${factsError}`)
    const gaps = reasons.filter(Boolean).map((reason) => ({ reason }))
    const value = { keys: this.#keys, prefixes: this.#prefixes.summarize(TOP_PREFIXES), hasFrequency: this.#hasFrequency === true }
    this.data = gaps.length ? { state: 'partial', value, gaps } : { state: 'current', value }
  }
}
