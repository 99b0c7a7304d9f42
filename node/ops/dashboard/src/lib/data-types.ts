// How the key browser reads and changes each data type. No change affects the TTL of a key or of a hash field.

import { compareNames, type Bytes } from './bytes'
import { call, runCommand, SCAN_COUNT_MAX, type Key } from './keyspace'
import type { Pattern } from './pattern'
import { fields, items, text, type Reply } from './reply'

/** The page size of a string, and the size limit for editing. The old and the new value must fit into one API request. */
export const VALUE_BYTES_MAX = 64 << 10
export const JSON_TYPE = 'ReJSON-RL'
/** Bounds the work for one page of a rare pattern. The next page continues the search. */
const SCANS_PER_PAGE_MAX = 100

/** `id` identifies an element within its key. Only stream entries have `fields`. */
export type Row = { id: Bytes; value?: Bytes; fields?: [Bytes, Bytes][] }
/** `next` is the cursor of the next page, or null. The first cursor is `0`. */
type Page = { rows: Row[]; next: string | null }

export type DataType = {
  /** A command, or a command and its subcommand. */
  lengthCommand: string | string[]
  /** What the length counts, in the singular and the plural. */
  unit: [string, string]
  columns: string[]
  /** JSON has none, because a document is read by path. */
  read?: (key: Key, cursor: string, count: number) => Promise<Page>
  /** Like `read`, for the elements that match. */
  search?: (key: Key, cursor: string, count: number, pattern: Pattern) => Promise<Page>
  /** The result is falsy if the element is no longer `row`. */
  update?: (key: Key, row: Row, value: Bytes) => Promise<Reply>
  /** The result is falsy if the element is no longer `row`. */
  remove?: (key: Key, row: Row) => Promise<Reply>
  /** The result of `run` is falsy if the element exists. */
  add?: { inputs: string[]; run: (key: Key, values: Bytes[]) => Promise<Reply> }
}

// The comparison must be atomic with the change. That needs a script, because WATCH would end with its API request.
const IF_FIELD = `if redis.call('HGET', key, id) ~= old then return 0 end`
const HASH_UPDATE = `${IF_FIELD} redis.call('HSETEX', key, 'KEEPTTL', 'FIELDS', 1, id, new)`
const HASH_REMOVE = `${IF_FIELD} redis.call('HDEL', key, id)`
// JavaScript and the server format some scores differently.
const IF_SCORE = `if tonumber(redis.call('ZSCORE', key, id)) ~= tonumber(old) then return 0 end`
const ZSET_UPDATE = `${IF_SCORE} redis.call('ZADD', key, new, id)`
const ZSET_REMOVE = `${IF_SCORE} redis.call('ZREM', key, id)`
const LIST_UPDATE = `if redis.call('LINDEX', key, id) ~= old then return 0 end redis.call('LSET', key, id, new)`
// Replaces the element with a unique marker and removes that. The first LREM fails early if the user may not run it.
const LIST_REMOVE = `redis.call('LREM', key, 1, new) ${LIST_UPDATE} redis.call('LREM', key, 1, new)`
const JSON_UPDATE = `if redis.call('JSON.GET', key, id) ~= '[' .. old .. ']' then return 0 end redis.call('JSON.SET', key, id, new)`

const changeRow = (script: string, key: Key, row: Row, value: Bytes = '') =>
  runCommand(key.db, ['EVAL', `local key, id, old, new = KEYS[1], unpack(ARGV) ${script} return 1`, '1', key.name, row.id, row.value!, value])
const pairs = (flat: Reply[]) => flat.flatMap((name, index): [Bytes, Bytes][] => (index % 2 ? [] : [[text(name), text(flat[index + 1])]]))

const toHashRows = (elements: Reply[]): Row[] => pairs(elements).map(([id, value]) => ({ id, value }))
const toSetRows = (members: Reply[]): Row[] => members.map((member) => ({ id: text(member) }))

/** Scans until about `count` rows match. They are sorted, because a change can reorder the elements on the server. */
const readByScan = (command: string, toRows: (elements: Reply[]) => Row[]) => async (key: Key, cursor: string, count: number, glob = '*'): Promise<Page> => {
  const rows = new Map<Bytes, Row>()
  let next: string | null = cursor
  for (let step = 0; next !== null && 2 * rows.size < count && step < SCANS_PER_PAGE_MAX; step++) {
    const scanCount = Math.min(count * 2 ** step, SCAN_COUNT_MAX)
    const [nextCursor, elements] = items(await call(key, command, next, 'MATCH', glob, 'COUNT', scanCount))
    for (const row of toRows(items(elements))) rows.set(row.id, row)
    next = nextCursor === '0' ? null : text(nextCursor)
  }
  return { rows: [...rows.values()].sort((a, b) => compareNames(a.id, b.id)), next }
}
const readHash = readByScan('HSCAN', toHashRows)

/** The field with exactly the name of the pattern comes first. */
async function searchHash(key: Key, cursor: string, count: number, pattern: Pattern): Promise<Page> {
  const value = cursor === '0' ? await call(key, 'HGET', pattern.name) : null
  const exact = value === null ? [] : [{ id: pattern.name, value: text(value) }]
  if (pattern.isLiteral) return { rows: exact, next: null }
  const { rows, next } = await readHash(key, cursor, count, pattern.glob)
  return { rows: [...exact, ...rows.filter(({ id }) => id !== pattern.name)], next }
}

/** `last` is inclusive. One more element than the page has proves that there is a next page. */
const readByIndex = (read: (key: Key, first: number, last: number) => Promise<Row[]>): DataType['read'] => async (key, cursor, count) => {
  const end = Number(cursor) + count
  const rows = await read(key, Number(cursor), end)
  return { rows: rows.slice(0, count), next: rows.length > count ? String(end) : null }
}

/** By the name that `TYPE` returns. */
export const DATA_TYPES: Record<string, DataType> = {
  string: {
    lengthCommand: 'STRLEN',
    unit: ['byte', 'bytes'],
    columns: ['Offset', 'Value'],
    async read(key, cursor) {
      const end = Number(cursor) + VALUE_BYTES_MAX
      const bytes = text(await call(key, 'GETRANGE', cursor, end))
      return { rows: [{ id: cursor, value: bytes.slice(0, VALUE_BYTES_MAX) }], next: bytes.length > VALUE_BYTES_MAX ? String(end) : null }
    },
    update: (key, row, value) => call(key, 'SET', value, 'IFEQ', row.value!, 'KEEPTTL'),
  },
  hash: {
    lengthCommand: 'HLEN',
    unit: ['field', 'fields'],
    columns: ['Field', 'Value'],
    read: readHash,
    search: searchHash,
    update: (key, row, value) => changeRow(HASH_UPDATE, key, row, value),
    remove: (key, row) => changeRow(HASH_REMOVE, key, row),
    add: { inputs: ['Field', 'Value'], run: (key, values) => call(key, 'HSETNX', ...values) },
  },
  list: {
    lengthCommand: 'LLEN',
    unit: ['element', 'elements'],
    columns: ['Index', 'Value'],
    read: readByIndex(async (key, first, last) => items(await call(key, 'LRANGE', first, last)).map((value, index) => ({ id: String(first + index), value: text(value) }))),
    update: (key, row, value) => changeRow(LIST_UPDATE, key, row, value),
    remove: (key, row) => changeRow(LIST_REMOVE, key, row, crypto.getRandomValues(new Uint32Array(4)).join('-')),
    add: { inputs: ['Value'], run: (key, values) => call(key, 'RPUSH', ...values) },
  },
  set: {
    lengthCommand: 'SCARD',
    unit: ['member', 'members'],
    columns: ['Member'],
    read: readByScan('SSCAN', toSetRows),
    remove: (key, row) => call(key, 'SREM', row.id),
    add: { inputs: ['Member'], run: (key, values) => call(key, 'SADD', ...values) },
  },
  zset: {
    lengthCommand: 'ZCARD',
    unit: ['member', 'members'],
    columns: ['Member', 'Score'],
    read: readByIndex(async (key, first, last) => pairs(items(await call(key, 'ZRANGE', first, last, 'WITHSCORES')).flatMap(items)).map(([id, value]) => ({ id, value }))),
    update: (key, row, score) => changeRow(ZSET_UPDATE, key, row, score),
    remove: (key, row) => changeRow(ZSET_REMOVE, key, row),
    add: { inputs: ['Member', 'Score'], run: (key, values) => call(key, 'ZADD', 'NX', ...values.toReversed()) },
  },
  stream: {
    lengthCommand: 'XLEN',
    unit: ['entry', 'entries'],
    columns: ['ID', 'Fields'],
    async read(key, cursor, count) {
      const entries = items(await call(key, 'XREVRANGE', cursor === '0' ? '+' : cursor, '-', 'COUNT', count + 1))
      const rows = entries.map(items).map(([id, entry]) => ({ id: text(id), fields: pairs(items(entry)) }))
      return { rows: rows.slice(0, count), next: rows[count]?.id ?? null }
    },
    remove: (key, row) => call(key, 'XDEL', row.id),
    add: { inputs: ['Field', 'Value'], run: (key, values) => call(key, 'XADD', '*', ...values) },
  },
  [JSON_TYPE]: {
    lengthCommand: ['JSON.DEBUG', 'MEMORY'],
    unit: ['byte', 'bytes'],
    columns: ['Path', 'Value'],
    update: (key, row, value) => changeRow(JSON_UPDATE, key, row, value),
  },
  'MBbloom--': {
    lengthCommand: 'BF.CARD',
    unit: ['item', 'items'],
    columns: ['Property', 'Value'],
    read: async (key) => ({ rows: Object.entries(fields(await call(key, 'BF.INFO'))).map(([id, value]) => ({ id, value: text(value ?? 'none') })), next: null }),
    add: { inputs: ['Item'], run: (key, values) => call(key, 'BF.ADD', ...values) },
  },
  trietype0: {
    lengthCommand: 'FT.SUGLEN',
    unit: ['suggestion', 'suggestions'],
    columns: ['Suggestion', 'Rank'],
    read: readByIndex(async (key, first, last) => {
      const best = items(await call(key, 'FT.SUGGET', '', 'MAX', last + 1))
      return best.map((id, index) => ({ id: text(id), value: String(index + 1) })).slice(first)
    }),
    remove: (key, row) => call(key, 'FT.SUGDEL', row.id),
  },
}
