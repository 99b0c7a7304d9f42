// Reads a JSON document by path, so that no reply depends on its size. Values remain text, because JavaScript would round large numbers.

import { decodeUtf8, escapeBytes, type Bytes } from './bytes'
import { VALUE_BYTES_MAX } from './data-types'
import { call, isReplyTooLarge, runCommand, runCommands, type Key } from './keyspace'
import { items, text, throwOnError, type Reply } from './reply'

export const CHILDREN_PER_PAGE = 50
/** A longer string is not transferred as a whole for each of its pages. */
const WHOLE_STRING_BYTES_MAX = 4 << 20
const UTF8_CONTINUATION_BYTES_MAX = 3

// No command returns a part of a string or of the names of an object.
const STRING_RANGE = `return string.sub(redis.call('JSON.GET', KEYS[1], ARGV[1]), ARGV[2] + 1, ARGV[3])`
const NAME_RANGE = `local names = redis.call('JSON.OBJKEYS', KEYS[1], ARGV[1])[1] return {unpack(names, ARGV[2] + 1, math.min(#names, ARGV[3]))}`

/** `name` is a member name, an index or, for the top of the tree, its path. */
type Location = { name: Bytes; path: Bytes }

export type JsonValue = Location & {
  kind: 'array' | 'object' | 'scalar'
  /** The number of elements or members. */
  length: number
  /** The length of the text. */
  bytes: number
  /** Undefined if it is longer than `VALUE_BYTES_MAX`. */
  text?: Bytes
}

const runRange = (script: string, key: Key, path: Bytes, start: number, end: number): Promise<Reply> =>
  runCommand(key.db, ['EVAL_RO', script, '1', key.name, path, String(start), String(end)])

/** Omits the locations that have no value. */
async function readValues(key: Key, locations: Location[]): Promise<JsonValue[]> {
  const measure = (path: Bytes) => [['JSON.DEBUG', 'MEMORY', key.name, path], ['JSON.ARRLEN', key.name, path], ['JSON.OBJLEN', key.name, path]]
  const replies = throwOnError(await runCommands(key.db, locations.flatMap(({ path }) => measure(path))))
  const values = locations.flatMap((location, index): JsonValue[] => {
    const [sizes = [], [elementCount] = [], [memberCount] = []] = replies.slice(3 * index, 3 * index + 3).map(items)
    if (sizes.length > 1) throw new Error(`The path must select one value, but it has ${sizes.length} matches.`)
    const kind = elementCount !== null ? 'array' : memberCount !== null ? 'object' : 'scalar'
    return sizes.map((size) => ({ ...location, kind, length: Number(elementCount ?? memberCount), bytes: Number(size) }))
  })
  const small = values.filter(({ bytes }) => bytes <= VALUE_BYTES_MAX)
  const texts = throwOnError(await runCommands(key.db, small.map(({ path }) => ['JSON.GET', key.name, path])))
  // Each reply is an array of one match.
  for (const [index, value] of small.entries()) value.text = text(texts[index]).slice(1, -1)
  return values
}

export async function readValue(key: Key, path: Bytes): Promise<JsonValue> {
  if (!path.startsWith('$')) throw new Error('The path must start with $.')
  const [value] = await readValues(key, [{ name: path, path }])
  if (!value) throw new Error('The document has no value at this path.')
  return value
}

async function readNames(key: Key, path: Bytes, start: number, end: number): Promise<Bytes[]> {
  try {
    const [names] = items(await call(key, 'JSON.OBJKEYS', path))
    return items(names).slice(start, end).map(text)
  } catch (error) {
    if (!isReplyTooLarge(error)) throw error
    return items(await runRange(NAME_RANGE, key, path, start, end)).map(text)
  }
}

/** The elements or members of `parent`, in the order of the document. `page` starts at 0. */
export async function readChildren(key: Key, { kind, path }: JsonValue, page: number): Promise<JsonValue[]> {
  const start = page * CHILDREN_PER_PAGE
  if (kind === 'array') {
    const indexes = Array.from({ length: CHILDREN_PER_PAGE }, (_, offset) => String(start + offset))
    return readValues(key, indexes.map((name) => ({ name, path: `${path}[${name}]` })))
  }
  const names = await readNames(key, path, start, start + CHILDREN_PER_PAGE)
  return readValues(key, names.map((name) => ({ name, path: path + memberSegment(name) })))
}

const memberSegment = (name: Bytes): Bytes => (/^[a-z_]\w*$/i.test(name) ? `.${name}` : `["${name.replace(/["\\]/g, '\\$&')}"]`)

/** Decodes the characters that start in the first `length` bytes. */
export function decodeStart(bytes: Bytes, length: number): string {
  const lastCharacterRest = /^[\x80-\xbf]*/.exec(bytes.slice(length, length + UTF8_CONTINUATION_BYTES_MAX))![0]
  const characters = (bytes.slice(0, length) + lastCharacterRest).replace(/^[\x80-\xbf]+/, '')
  return decodeUtf8(characters) ?? escapeBytes(characters)
}

/** One page of `VALUE_BYTES_MAX` of the text of a value. */
export async function readText(key: Key, { path, bytes }: JsonValue, page: number): Promise<string> {
  // The text of the matches is enclosed in brackets.
  const start = 1 + page * VALUE_BYTES_MAX
  const end = Math.min(start + VALUE_BYTES_MAX + UTF8_CONTINUATION_BYTES_MAX, 1 + bytes)
  const isLong = bytes > WHOLE_STRING_BYTES_MAX
  const part = isLong ? text(await runRange(STRING_RANGE, key, path, start, end)) : text(await call(key, 'JSON.GET', path)).slice(start, end)
  return decodeStart(part, VALUE_BYTES_MAX)
}
