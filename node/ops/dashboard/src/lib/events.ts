// Merges the event logs of all nodes. An event that several nodes recorded appears once.

import { callOnNodes, type NodeReply } from './api'
import type { PartialResult } from './data'
import { fields, items, text } from './reply'

export type ClusterEvent = {
  key: string
  at: number
  /** IDs of the nodes that recorded the event. */
  nodes: string[]
  text: string
  /** `leader-elected`, `node-lost` and so on. */
  kind: string
  /** Whether the event is an election that ended a period without a leader. */
  isFailover: boolean
}

/** Identical events within this window count as one. */
const DEDUP_WINDOW_MS = 10_000

/** Returns the latest `count` events of all nodes, newest first. */
export async function fetchEvents(count: number): Promise<PartialResult<ClusterEvent[]>> {
  const result = await callOnNodes(['CLUSTER', 'EVENTS', 'COUNT', String(count)])
  return result.map((replies) => mergeLogs(replies).reverse().slice(0, count))
}

/** Returns the events oldest first. */
function mergeLogs(replies: NodeReply[]): ClusterEvent[] {
  const all = replies.flatMap(({ node: id, reply }) =>
    items(reply).map((record) => {
      const event = fields(record)
      const details = JSON.parse(text(event.json))
      const dedupKey = Object.fromEntries(Object.entries(details).filter(([name]) => !name.endsWith('_ms')))
      return {
        key: `${id} ${text(event.id)}`,
        at: Number(event.time),
        nodes: [id],
        text: text(event.text),
        kind: String(details.event),
        isFailover: 'leaderless_ms' in details,
        dedupKey: event.shared === 1 ? JSON.stringify(dedupKey) : null,
      }
    }),
  )
  all.sort((a, b) => a.at - b.at || a.nodes[0]!.localeCompare(b.nodes[0]!))
  const seen = new Map<string, number>()
  const unique = all.filter(({ dedupKey, at }) => {
    if (dedupKey === null) return true
    const seenAt = seen.get(dedupKey)
    if (seenAt !== undefined && at - seenAt <= DEDUP_WINDOW_MS) return false
    seen.set(dedupKey, at)
    return true
  })
  return mergeRepeats(unique)
}

/** Merges consecutive events with the same text from different nodes, such as a `CONFIG SET` on all nodes. */
function mergeRepeats(events: ClusterEvent[]): ClusterEvent[] {
  const merged: ClusterEvent[] = []
  for (const event of events) {
    const last = merged.at(-1)
    const isSame = last?.text === event.text && event.at - last.at <= DEDUP_WINDOW_MS
    if (last && isSame && !last.nodes.includes(event.nodes[0]!)) last.nodes.push(...event.nodes)
    else merged.push(event)
  }
  return merged
}
