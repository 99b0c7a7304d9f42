// Aggregates the metric history of the nodes (`CLUSTER SAMPLES`).

import { run } from './api'
import { fields, items, text } from './reply'

type Sample = Record<string, number>

/** Cluster-wide metrics for one time step. Values are null if there is no sample. */
export type Point = {
  at: number
  operations: number | null
  memory: number | null
  keys: number | null
  clients: number | null
  lag: number | null
  hitRatio: number | null
  p50: number | null
  p99: number | null
  p999: number | null
  received: number | null
  sent: number | null
}

const sum = (nodeSamples: Sample[], name: string) => nodeSamples.reduce((sum, sample) => sum + (sample[name] ?? 0), 0)
const max = (nodeSamples: Sample[], name: string) => Math.max(...nodeSamples.map((sample) => sample[name] ?? 0))

function aggregate(at: number, nodeSamples: Sample[]): Point {
  const hits = sum(nodeSamples, 'hits_per_second')
  const lookups = hits + sum(nodeSamples, 'misses_per_second')
  // A latency of zero means that no commands ran.
  const latency = (name: string) => max(nodeSamples, name) / 1e3 || null
  return {
    at,
    operations: sum(nodeSamples, 'commands_per_second'),
    memory: sum(nodeSamples, 'memory_bytes'),
    keys: sum(nodeSamples, 'keys'),
    clients: sum(nodeSamples, 'clients'),
    lag: max(nodeSamples, 'lag_entries'),
    hitRatio: lookups ? hits / lookups : null,
    p50: latency('latency_p50_ns'),
    p99: latency('latency_p99_ns'),
    p999: latency('latency_p999_ns'),
    received: sum(nodeSamples, 'bytes_in_per_second'),
    sent: sum(nodeSamples, 'bytes_out_per_second'),
  }
}

const EMPTY_POINT: Omit<Point, 'at'> = {
  operations: null, memory: null, keys: null, clients: null, lag: null, hitRatio: null,
  p50: null, p99: null, p999: null, received: null, sent: null,
}

/** Returns one point per `stepMs` of the last `spanMs` for the given nodes (default: all). */
export async function fetchSamples(spanMs: number, stepMs: number, nodes = ['*']): Promise<Point[]> {
  const end = Math.floor(Date.now() / stepMs) * stepMs
  const begin = end - spanMs
  const results = await run([['CLUSTER', 'SAMPLES', 'SINCE', String(begin)]], nodes)
  const steps = new Map<number, Map<string, Sample[]>>()
  for (const { id, replies } of results) {
    for (const record of items(replies[0])) {
      const { time, json } = fields(record)
      const at = Math.floor(Number(time) / stepMs) * stepMs
      const step = steps.get(at) ?? steps.set(at, new Map()).get(at)!
      const nodeSamples = step.get(id) ?? step.set(id, []).get(id)!
      nodeSamples.push(JSON.parse(text(json)))
    }
  }
  const mean = (nodeSamples: Sample[]) =>
    Object.fromEntries(Object.keys(nodeSamples[0]!).map((name) => [name, sum(nodeSamples, name) / nodeSamples.length]))
  const points: Point[] = []
  for (let at = begin; at <= end; at += stepMs) {
    const step = steps.get(at)
    points.push(step ? aggregate(at, [...step.values()].map(mean)) : { at, ...EMPTY_POINT })
  }
  // The current step may have no sample yet.
  if (points.at(-1)?.operations === null) points.pop()
  return points
}
