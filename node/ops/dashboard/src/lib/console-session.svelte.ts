// The state that a connection would hold. Each API request has its own connection, so the console
// selects the database in every request, and sends a transaction as a whole at EXEC.

import { run } from './api'
import { cluster } from './cluster.svelte'
import { isError, type Reply } from './reply'

const TIMEOUT_MS = 30_000
/** Unsupported here, because the console expects exactly one reply per command. */
const STREAMING = ['MONITOR', 'SUBSCRIBE', 'PSUBSCRIBE', 'SSUBSCRIBE', 'SYNC', 'PSYNC']
/** These cover all keys of one shard, and have no key to route by. */
const SHARD_WIDE = ['BGSAVE', 'DBSIZE', 'FLUSHALL', 'FLUSHDB', 'KEYS', 'LASTSAVE', 'RANDOMKEY', 'SAVE', 'SCAN', 'SWAPDB']
const DESTRUCTIVE = ['FLUSHALL', 'FLUSHDB', 'SWAPDB', 'FUNCTION FLUSH', 'SHUTDOWN', 'CLUSTER FORGET', 'CLUSTER RESET']

/** `node` is the ID of the node that replied, or empty. */
type Result = { reply: Reply; node: string }

const isOneOf = (args: string[], names: string[]) => [1, 2].some((words) => names.includes(args.slice(0, words).join(' ').toUpperCase()))
const status = (status: string): Result => ({ reply: { status }, node: '' })

class ConsoleSession {
  db = $state('0')
  /** The commands since MULTI, or null outside a transaction. */
  queued = $state.raw<string[][] | null>(null)

  /** The commands that `args` would execute now, and that the user must confirm. */
  destructiveCommands(args: string[]): string[][] {
    const executed = !this.queued ? [args] : isOneOf(args, ['EXEC']) ? this.queued : []
    return executed.filter((command) => isOneOf(command, DESTRUCTIVE))
  }

  /** Runs or queues a command. An empty `node` routes it by its keys. */
  async execute(args: string[], node: string): Promise<Result> {
    const [name, queued] = [args[0]!.toUpperCase(), this.queued]
    if (STREAMING.includes(name)) throw new Error(`${name} streams replies and is not supported here: use redis-cli`)
    if (name === 'MULTI') {
      if (queued) throw new Error('ERR MULTI calls can not be nested')
      this.queued = []
      return status('OK')
    }
    if (queued) {
      this.queued = ['EXEC', 'DISCARD'].includes(name) ? null : [...queued, args]
      return name === 'EXEC' ? this.#route([['MULTI'], ...queued, args], node) : status(this.queued ? 'QUEUED' : 'OK')
    }
    if (name !== 'SELECT') return this.#route([args], node)
    // The API refuses a request that ends with SELECT.
    const reply = (await send([args, ['PING']], node))[0]!
    if (!isError(reply)) this.db = args[1]!
    return { reply, node }
  }

  /** Returns the first error or else the last reply. Follows one `MOVED` redirect, unless the user selected a node. */
  async #route(commands: string[][], selected: string): Promise<Result> {
    const sendTo = async (node: string) => {
      const replies = await send(this.db === '0' ? commands : [['SELECT', this.db], ...commands], node)
      return { reply: replies.find(isError) ?? replies.at(-1)!, node }
    }
    if (selected) return sendTo(selected)
    const shardWide = commands.find((command) => isOneOf(command, SHARD_WIDE))
    if (shardWide && cluster.status?.shards.length !== 1) throw new Error(`${shardWide[0]} covers only one shard: select a node`)
    const result = await sendTo((shardWide && cluster.leaders()[0]?.id) ?? '')
    const [, address] = (isError(result.reply) && /^MOVED \d+ (\S+)/.exec(result.reply.error)) || []
    const owner = cluster.nodes.find((member) => member.address === address)
    return owner ? sendTo(owner.id) : result
  }
}

async function send(commands: string[][], node: string): Promise<Reply[]> {
  const [result] = await run(commands, node ? [node] : [], TIMEOUT_MS)
  if (!result || result.error) throw new Error(result?.error ?? 'the node is not a member of this cluster')
  return result.replies
}

/** Like the history, it survives navigation, but not a reload. */
export const consoleSession = new ConsoleSession()
