// Fetches per-slot statistics from all shard leaders.

import { callOnNodes } from './api'
import type { ShardDocument } from './api-types'
import { servingLeader } from './cluster.svelte'
import { PartialResult } from './data'
import { shardLetter } from './format'
import { fields, items } from './reply'

export const SLOTS = 16384

/** Statistics of one slot. `bytes` and `cpu` require `cluster-slot-stats-enabled`. */
export type SlotStats = { slot: number; keys: number; bytes?: number; cpu?: number }

/** Returns the statistics by slot. A slot that no leader has reported is absent. */
export async function fetchSlotStats(shards: ShardDocument[]): Promise<PartialResult<Map<number, SlotStats>>> {
  const leaders = shards.flatMap((shard) => servingLeader(shard)?.id ?? [])
  if (!leaders.length) throw new Error('No shard has a leader with a quorum.')
  const result = await callOnNodes(['CLUSTER', 'SLOT-STATS', 'SLOTSRANGE', '0', String(SLOTS - 1)], leaders)
  const all = new Map<number, SlotStats>()
  for (const entry of result.value.flatMap(({ reply }) => items(reply))) {
    const slot = Number(items(entry)[0])
    const stats = fields(items(entry)[1])
    const optional = (name: string) => (name in stats ? Number(stats[name]) : undefined)
    all.set(slot, { slot, keys: Number(stats['key-count']), bytes: optional('memory-bytes'), cpu: optional('cpu-usec') })
  }
  const leaderless = shards.flatMap((shard, index) => (servingLeader(shard) ? [] : shardLetter(index)))
  const gaps = leaderless.map((letter) => ({ reason: `shard ${letter} has no leader with a quorum` }))
  return new PartialResult(all, [...gaps, ...result.gaps])
}
