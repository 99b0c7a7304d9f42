// One search for keys in a database. It scans only as far as the requested page needs.

import { compareNames, encodeUtf8, type Bytes } from './bytes'
import type { Data } from './data'
import { fetchFacts, isCommandDenied, isKeyDenied, runCommands, SCAN_COUNT_MAX, scanKeys, type KeyFacts } from './keyspace'
import { parsePattern } from './pattern'
import { isError, text } from './reply'
import { user } from './user.svelte'

const KEYS_PER_PAGE = 50
const NAMES_PER_CHECK = 500
/** A long search displays what it has found at this interval. */
const DISPLAY_INTERVAL_MS = 1000

export type ListedKey = KeyFacts & { name: Bytes }

export class KeySearch {
  page = $state(0)
  /** The keys of `page`. */
  data = $state.raw<Data<ListedKey[]>>({ state: 'loading' })
  foundCount = $state(0)
  /** An estimate of the keys examined so far. */
  scannedCount = $state(0)
  isComplete = $state(false)
  isBusy = $state(false)
  readonly hasNext = $derived(this.foundCount > (this.page + 1) * KEYS_PER_PAGE)

  #db: number
  #type: string
  #filter: Bytes[]
  #isStopped = false
  /** Null when there is nothing more to scan. */
  #cursor: string | null
  /** The pattern as a name, until it has been looked up. */
  #exactName: Bytes | null
  /** Names from `SCAN`, which may be outside the user's patterns. */
  #unchecked: Bytes[] = []
  /** A set, because `SCAN` may return a key twice. */
  // eslint-disable-next-line svelte/prefer-svelte-reactivity -- Only `data` is displayed.
  #found = new Set<Bytes>()
  /** The names of `#found` that have a position in the list. It never changes. */
  #listed: Bytes[] = []

  /** An empty `pattern` or `type` matches all keys. */
  constructor(db: number, pattern: string, type: string) {
    const { name, glob, isLiteral } = parsePattern(pattern || '*')
    this.#db = db
    this.#type = type
    this.#filter = ['MATCH', glob, ...(type ? ['TYPE', encodeUtf8(type)] : [])]
    this.#cursor = isLiteral ? null : '0'
    this.#exactName = pattern ? name : null
  }

  stop = (): void => {
    this.#isStopped = true
  }

  /** Also continues a search that has stopped or failed. */
  async show(page = this.page): Promise<void> {
    if (this.isBusy) return
    this.isBusy = true
    this.#isStopped = false
    try {
      await this.#fill(page)
      await this.#display(page, this.#needsMore(page) ? 'the search was stopped.' : '')
    } catch (error) {
      const message = user.handleError(error)
      if (this.#found.size) await this.#display(page, `the search has failed. ${message}`)
      else this.data = { state: 'failed', error: message }
    }
    this.isComplete = this.#isExhausted()
    this.isBusy = false
  }

  /** Replaces the listed type and TTL of a key with newer ones. */
  update(key: ListedKey): void {
    if ('value' in this.data) this.data = { ...this.data, value: this.data.value.map((row) => (row.name === key.name ? key : row)) }
  }

  #isExhausted = (): boolean => this.#exactName === null && this.#cursor === null && !this.#unchecked.length

  /** One more key than the page needs proves that there is a next page. */
  #needsMore = (page: number): boolean => !this.#isExhausted() && this.#found.size <= (page + 1) * KEYS_PER_PAGE

  async #fill(page: number): Promise<void> {
    if (this.#exactName !== null) {
      await this.#addPermitted([this.#exactName])
      this.#exactName = null
      if (this.#found.size && this.#needsMore(page)) await this.#display(page)
    }
    let count = KEYS_PER_PAGE
    let displayedAt = Date.now()
    while (this.#needsMore(page) && !this.#isStopped) {
      if (this.#found.size > this.#listed.length && Date.now() - displayedAt > DISPLAY_INTERVAL_MS) {
        await this.#display(page)
        displayedAt = Date.now()
      }
      if (this.#unchecked.length) {
        await this.#addPermitted(this.#unchecked.slice(0, NAMES_PER_CHECK))
        this.#unchecked.splice(0, NAMES_PER_CHECK)
      } else {
        const { names, next } = await scanKeys(this.#db, this.#cursor!, count, this.#filter)
        this.#unchecked = names
        this.#cursor = next
        this.scannedCount += count
        count = Math.min(2 * count, SCAN_COUNT_MAX)
      }
    }
  }

  /** Adds the keys that exist, have the requested type and are within the user's patterns. */
  async #addPermitted(names: Bytes[]): Promise<void> {
    const types = await runCommands(this.#db, names.map((name) => ['TYPE', name]))
    for (const [index, name] of names.entries()) {
      const type = types[index]
      if (isKeyDenied(type)) continue
      // After any other error, only SCAN shows that the key exists.
      if (isCommandDenied(type) || (isError(type) && name === this.#exactName)) throw new Error(text(type))
      const isMatch = this.#type ? text(type) === this.#type : text(type) !== 'none'
      if (isMatch || isError(type)) this.#found.add(name)
    }
    this.foundCount = this.#found.size
  }

  /** `interruption` tells why the page may lack keys. */
  async #display(page: number, interruption = ''): Promise<void> {
    const unlisted = [...this.#found].slice(this.#listed.length)
    this.#listed.push(...unlisted.sort(compareNames))
    const names = this.#listed.slice(page * KEYS_PER_PAGE, (page + 1) * KEYS_PER_PAGE)
    const facts = await fetchFacts(this.#db, names).catch((error: unknown) => names.map((): KeyFacts => ({ error: user.handleError(error) })))
    const rows = names.map((name, index) => ({ name, ...facts[index] }))
    const factsError = facts.find(({ error }) => error)?.error
    const reasons = [interruption, factsError ? `some types or TTLs are unknown. ${factsError}` : '']
    const gaps = reasons.filter(Boolean).map((reason) => ({ reason }))
    this.page = page
    this.data = gaps.length ? { state: 'partial', value: rows, gaps } : { state: 'current', value: rows }
  }
}
