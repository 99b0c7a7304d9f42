// The cluster status, which is polled while the page is visible. It is unknown to a user who lacks
// the permissions for it.

import { fetchStatus } from './api'
import type { MigrationJob, NodeDocument, ShardDocument, Status } from './api-types'
import { PartialResult, valueOf, type Data } from './data'
import { shardLetter } from './format'
import { Query } from './query.svelte'

const POLL_INTERVAL_MS = 2000
/** An older status is stale, even if no request has failed yet. The server waits up to 3 s for other nodes. */
const AGE_MAX_MS = POLL_INTERVAL_MS + 4000
/** The values of `health` with which a leader has the current data of its shard. */
const SERVING = ['ok', 'drained', 'not in sync']

/** The leader of a shard, unless it is unreachable or has no quorum. */
export const servingLeader = (shard: ShardDocument): NodeDocument | undefined =>
  shard.nodes.find((node) => node.role === 'leader' && node.reachable && SERVING.includes(node.health))

/** Undefined if the number is unknown. */
export const keyCount = (shard: ShardDocument): number | undefined => servingLeader(shard)?.keys ?? undefined

export const hasEnded = (job: MigrationJob): boolean => job.state === 'moved' || job.state === 'cancelled'

const nodesOf = (status: Status): NodeDocument[] => status.shards.flatMap((shard) => shard.nodes)

class Cluster {
  #query = $state.raw<Query<Status>>()
  #loadedAt = $state(0)
  /** Unix milliseconds, updated once per second. */
  now = $state(Date.now())

  readonly #isOverdue = $derived(this.now - this.#loadedAt > AGE_MAX_MS)
  readonly data = $derived.by((): Data<Status> => {
    const data = this.#query?.data ?? { state: 'loading' }
    const isRecent = data.state === 'current' || data.state === 'partial'
    if (!isRecent || !this.#isOverdue) return data
    return { state: 'stale', value: data.value, at: this.#loadedAt, error: 'This node is not responding.' }
  })
  /** The last known status. Display it through `DataView`. */
  readonly status = $derived(valueOf(this.data))
  /** Unknown unless the status is recent. */
  readonly health = $derived.by(() => {
    if (!this.status || this.data.state === 'stale') return 'unknown'
    return this.status.state === 'advice' ? 'ok' : this.status.state
  })
  /** Empty while the status is unknown. */
  readonly nodes = $derived(this.status ? nodesOf(this.status) : [])

  /** Starts polling. Must be called during component initialization. */
  start(): void {
    this.#query = new Query(() => this.#load(), POLL_INTERVAL_MS)
    $effect(() => {
      const timer = setInterval(() => (this.now = Date.now()), 1000)
      return () => clearInterval(timer)
    })
  }

  refresh = async (): Promise<void> => this.#query?.refresh()

  async #load(): Promise<PartialResult<Status>> {
    const status = await fetchStatus()
    this.#loadedAt = Date.now()
    const unreachable = nodesOf(status).filter((node) => !node.reachable)
    const gaps = unreachable.map((node) => ({ node: node.id, reason: node.error ?? 'unreachable' }))
    return new PartialResult(status, gaps)
  }

  node = (id: string): NodeDocument | undefined => this.nodes.find((node) => node.id === id)

  /** The address of a node, or the start of its ID if the node is unknown. */
  address = (id: string): string => this.node(id)?.address ?? id.slice(0, 8)

  /** The display letter of a shard, given its ID or a prefix of it. */
  shardLetter = (id: string): string => {
    const index = this.status?.shards.findIndex((shard) => shard.id.startsWith(id)) ?? -1
    return index < 0 ? id.slice(0, 8) : shardLetter(index)
  }

  /** A numeric field of a node's `INFO`. Undefined if the node has not reported it. */
  info = (id: string, name: string): number | undefined => {
    const value = this.status?.info[id]?.[name]
    return value === undefined ? undefined : Number(value)
  }

  /** The connections of a node, without the one that has asked for the status. */
  clientCount = (id: string): number | undefined => {
    const count = this.info(id, 'connected_clients')
    return count === undefined ? undefined : Math.max(count - 1, 0)
  }
}

export const cluster = new Cluster()
