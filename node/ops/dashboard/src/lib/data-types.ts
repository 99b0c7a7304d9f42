// How the key browser reads and changes each data type. No change affects the TTL of a key or of a hash field.

import type { Bytes } from './bytes'
import { call, runOnKey, type Key } from './keyspace'
import { fields, items, text, type Reply } from './reply'

/** The page size of a string, and the size limit for editing. The old and the new value must fit into one API request. */
export const VALUE_BYTES_MAX = 64 << 10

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
  read: (key: Key, cursor: string, count: number, length: number) => Promise<Page>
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
const JSON_UPDATE = `if redis.call('JSON.GET', key) ~= old then return 0 end redis.call('JSON.SET', key, id, new)`

const changeRow = (script: string, key: Key, row: Row, value: Bytes = '') =>
  runOnKey(key, ['EVAL', `local key, id, old, new = KEYS[1], unpack(ARGV) ${script} return 1`, '1', key.name, row.id, row.value!, value])
const pairs = (flat: Reply[]) => flat.flatMap((name, index): [Bytes, Bytes][] => (index % 2 ? [] : [[text(name), text(flat[index + 1])]]))

const readByScan = (command: string, toRows: (elements: Reply[]) => Row[]): DataType['read'] => async (key, cursor, count) => {
  for (;;) {
    const [next, elements] = items(await call(key, command, cursor, 'COUNT', count))
    cursor = text(next)
    if (cursor === '0' || items(elements).length) return { rows: toRows(items(elements)), next: cursor === '0' ? null : cursor }
  }
}

const readByIndex = (read: (key: Key, first: number, last: number) => Promise<Row[]>, pageSize?: number): DataType['read'] => async (key, cursor, count, length) => {
  const end = Number(cursor) + (pageSize ?? count)
  return { rows: await read(key, Number(cursor), end - 1), next: end < length ? String(end) : null }
}

/** By the name that `TYPE` returns. */
export const DATA_TYPES: Record<string, DataType> = {
  string: {
    lengthCommand: 'STRLEN',
    unit: ['byte', 'bytes'],
    columns: ['Offset', 'Value'],
    read: readByIndex(async (key, first, last) => [{ id: String(first), value: text(await call(key, 'GETRANGE', first, last)) }], VALUE_BYTES_MAX),
    update: (key, row, value) => call(key, 'SET', value, 'IFEQ', row.value!, 'KEEPTTL'),
  },
  hash: {
    lengthCommand: 'HLEN',
    unit: ['field', 'fields'],
    columns: ['Field', 'Value'],
    read: readByScan('HSCAN', (elements) => pairs(elements).map(([id, value]) => ({ id, value }))),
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
    read: readByScan('SSCAN', (members) => members.map((member) => ({ id: text(member) }))),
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
  'ReJSON-RL': {
    lengthCommand: ['JSON.DEBUG', 'MEMORY'],
    unit: ['byte', 'bytes'],
    columns: ['Path', 'Value'],
    read: async (key, _cursor, _count, length) => ({ rows: [length > VALUE_BYTES_MAX ? { id: '$' } : { id: '$', value: text(await call(key, 'JSON.GET')) }], next: null }),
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
    read: async (key, cursor, count, length) => {
      const [start, end] = [Number(cursor), Number(cursor) + count]
      const best = items(await call(key, 'FT.SUGGET', '', 'MAX', end)).slice(start)
      return { rows: best.map((id, index) => ({ id: text(id), value: String(start + index + 1) })), next: end < length ? String(end) : null }
    },
    remove: (key, row) => call(key, 'FT.SUGDEL', row.id),
  },
}
