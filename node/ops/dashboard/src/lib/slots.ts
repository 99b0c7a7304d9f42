// Fetches per-slot statistics from all shard leaders.

import { run, type Node } from './api'
import { fields, isError, items } from './reply'

export const SLOTS = 16384

/** Statistics of one slot. `bytes` and `cpu` require `cluster-slot-stats-enabled`. */
export type SlotStats = { keys: number; bytes?: number; cpu?: number }

export async function fetchSlotStats(leaders: Node[]): Promise<SlotStats[]> {
  const results = await run([['CLUSTER', 'SLOT-STATS', 'SLOTSRANGE', '0', String(SLOTS - 1)]], leaders.map((node) => node.id))
  const all: SlotStats[] = Array.from({ length: SLOTS }, () => ({ keys: 0 }))
  for (const { replies } of results) {
    if (isError(replies[0])) throw new Error(replies[0].error)
    for (const entry of items(replies[0])) {
      const [slot, reply] = items(entry)
      const stats = fields(reply)
      const number = (name: string) => (name in stats ? Number(stats[name]) : undefined)
      all[Number(slot)] = { keys: number('key-count') ?? 0, bytes: number('memory-bytes'), cpu: number('cpu-usec') }
    }
  }
  return all
}
