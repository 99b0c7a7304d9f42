// Runs data commands on the whole cluster, within the size limits of the API. All arguments and string replies are `Bytes`.

import { ApiError, runInDatabase } from './api'
import type { Bytes } from './bytes'
import { isError, items, text, throwOnError, type Reply } from './reply'

/** Longer than the default `standalone-timeout`, so that the server can tell which shard fails. */
const TIMEOUT_MS = 15_000
/** The API accepts 1 MiB, which includes the other fields of a request. */
const REQUEST_BYTES_MAX = 1_000_000
const TOO_LONG = 'A name or a value is too long for a request of the dashboard.'
/** Bounds how long one step of a scan occupies a node. */
export const SCAN_COUNT_MAX = 5000

export type Key = { db: number; name: Bytes }

/** A property that could not be read is undefined, and `error` tells why. A key that no longer exists has the type `none`. */
export type KeyFacts = { type?: string; ttlMs?: number; error?: string }

/** Whether a write that failed with `error` may have been applied. */
export const isOutcomeUnknown = (error: unknown): boolean =>
  error instanceof ApiError ? error.kind === 'unreachable' : String(error).endsWith('[OutcomeUnknown]')

export const isReplyTooLarge = (error: unknown): boolean => error instanceof ApiError && /reply is (longer than|too large)/.test(error.message)

/** Whether a key is outside the user's patterns. `SCAN` returns such keys too, as in Redis. */
export const isKeyDenied = (reply: Reply | undefined): boolean => isError(reply) && /^NOPERM .* to access .*key/.test(reply.error)

export const isCommandDenied = (reply: Reply | undefined): boolean => isError(reply) && /^NOPERM .* to run the /.test(reply.error)

/** Returns one reply per command, including error replies. Long commands take several requests. */
export async function runCommands(db: number, commands: Bytes[][]): Promise<Reply[]> {
  const sizes = commands.map((command) => new TextEncoder().encode(JSON.stringify(command)).length + 1)
  const replies: Reply[] = []
  while (replies.length < commands.length) {
    const start = replies.length
    let end = start
    let room = REQUEST_BYTES_MAX
    while (end < commands.length && sizes[end]! <= room) room -= sizes[end++]!
    const batch = end > start ? await runInDatabase(db, commands.slice(start, end), TIMEOUT_MS) : [{ error: TOO_LONG }]
    if (batch.length < end - start) throw new Error(text(batch.at(-1)) || 'The server has not replied to every command.')
    replies.push(...batch)
  }
  return replies
}

/** Throws on an error reply. */
export const runCommand = async (db: number, command: Bytes[]): Promise<Reply> => throwOnError(await runCommands(db, [command]))[0]!

/** Runs `command key args…`. Throws on an error reply. */
export const call = (key: Key, command: string, ...args: (Bytes | number)[]): Promise<Reply> => runCommand(key.db, [command, key.name, ...args.map(String)])

/** One step of `SCAN`. The first cursor is `0`, and `next` is null after the last step. */
export async function scanKeys(db: number, cursor: string, count: number, filter: Bytes[] = []): Promise<{ names: Bytes[]; next: string | null }> {
  try {
    const [next, names] = items(await runCommand(db, ['SCAN', cursor, 'COUNT', String(count), ...filter]))
    return { names: items(names).map(text), next: next === '0' ? null : text(next) }
  } catch (error) {
    if (count === 1 || !isReplyTooLarge(error)) throw error
    return scanKeys(db, cursor, Math.ceil(count / 8), filter)
  }
}

export async function fetchFacts(db: number, names: Bytes[]): Promise<KeyFacts[]> {
  const replies = await runCommands(db, names.flatMap((name) => [['TYPE', name], ['PTTL', name]]))
  return names.map((_, index) => {
    const type = replies[2 * index]
    const ttl = replies[2 * index + 1]
    return { type: isError(type) ? undefined : text(type), ttlMs: isError(ttl) ? undefined : Number(ttl), error: [type, ttl].find(isError)?.error }
  })
}
