// Runs the key browser's commands on shard leaders. All arguments and string replies are `Bytes`.

import { ApiError, runBinary } from './api'
import type { Bytes } from './bytes'
import { cluster } from './cluster.svelte'
import { isError, throwOnError, type Reply } from './reply'

/** `shard` is the ID of the shard on which the key was found. */
export type Key = { db: string; name: Bytes; shard: string }

/** Best effort, because the user's ACL may deny them. With `NO-TOUCH`, viewing a key does not protect it from eviction. */
const CLIENT_OPTIONS = [['CLIENT', 'CAPA', 'colocation'], ['CLIENT', 'NO-TOUCH', 'ON']]

/** Whether a write that failed with `error` may have been applied. */
export const isOutcomeUnknown = (error: unknown) => (error instanceof ApiError ? error.kind === 'unreachable' : String(error).endsWith('[OutcomeUnknown]'))

/** Returns one reply per command, including error replies. */
export async function runOnShard(shard: string, db: string, commands: Bytes[][], options = CLIENT_OPTIONS): Promise<Reply[]> {
  const leader = cluster.status?.shards.find(({ id }) => id === shard)?.nodes.find((node) => node.role === 'leader')
  if (!leader) throw new Error('The shard has no leader.')
  const setup = [...options, ...(db === '0' ? [] : [['SELECT', db]])]
  const [result] = await runBinary([...setup, ...commands], leader.id)
  if (!result || result.error) throw new ApiError('unreachable', `${leader.address}: ${result?.error ?? 'the node has left the cluster'}`)
  // A request ends at a failed option, so none of `commands` has run.
  const failed = options[result.replies.length - 1]
  if (failed) return runOnShard(shard, db, commands, options.filter((option) => option !== failed))
  throwOnError(result.replies.splice(0, setup.length))
  return result.replies
}

/** Runs a command about `key` and follows one redirect. Throws on an error reply. */
export async function runOnKey(key: Key, command: Bytes[]): Promise<Reply> {
  let replies = await runOnShard(key.shard, key.db, [command])
  const slot = Number(/^MOVED (\d+)/.exec(replies.find(isError)?.error ?? '')?.[1])
  if (slot >= 0) {
    await cluster.refresh()
    replies = await runOnShard(cluster.slotOwner(slot), key.db, [command])
  }
  return throwOnError(replies)[0]!
}

/** Runs `command key args…`. */
export const call = (key: Key, command: string, ...args: (Bytes | number)[]) => runOnKey(key, [command, key.name, ...args.map(String)])
