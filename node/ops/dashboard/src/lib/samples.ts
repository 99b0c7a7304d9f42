// Aggregates the metric history of the nodes (`CLUSTER SAMPLES`).
//
// Each node samples on its own schedule, so the newest step lacks the nodes that are not due yet.
// Such a step is omitted. Any other step that lacks a node names it.

import { callOnNodes, type NodeReply } from './api'
import type { PartialResult } from './data'
import { fields, items, text } from './reply'

/** The longest time between two samples of a running node. The period is 10 s, but a busy node is late. */
const SAMPLE_INTERVAL_MAX_MS = 15_000

type Sample = Record<string, number>

type TimedSample = { at: number; sample: Sample }

/** Metrics over several nodes. A value is null if it was not measured. */
export type Metrics = {
  operations: number
  memory: number
  keys: number
  clients: number
  lag: number
  hitRatio: number | null
  p50: number | null
  p99: number | null
  p999: number | null
  /** This and the following four are the p99 of each stage of a request. */
  forward: number | null
  wait: number | null
  replicate: number | null
  sync: number | null
  apply: number | null
  received: number
  sent: number
}

/** One time step. `missingNodes` has the IDs of the nodes that the metrics do not include. */
export type Point = { at: number; metrics: Metrics | null; missingNodes: string[] }

const sum = (nodeSamples: Sample[], name: string) => nodeSamples.reduce((sum, sample) => sum + (sample[name] ?? 0), 0)
const max = (nodeSamples: Sample[], name: string) => Math.max(...nodeSamples.map((sample) => sample[name] ?? 0))

function aggregate(nodeSamples: Sample[]): Metrics {
  const hits = sum(nodeSamples, 'hits_per_second')
  const lookups = hits + sum(nodeSamples, 'misses_per_second')
  // A latency of zero means that nothing was measured.
  const latency = (name: string) => max(nodeSamples, name) / 1e3 || null
  return {
    operations: sum(nodeSamples, 'commands_per_second'),
    memory: sum(nodeSamples, 'memory_bytes'),
    keys: sum(nodeSamples, 'keys'),
    clients: sum(nodeSamples, 'clients'),
    lag: max(nodeSamples, 'lag_entries'),
    hitRatio: lookups ? hits / lookups : null,
    p50: latency('latency_p50_ns'),
    p99: latency('latency_p99_ns'),
    p999: latency('latency_p999_ns'),
    forward: latency('forward_p99_ns'),
    wait: latency('wait_p99_ns'),
    replicate: latency('replicate_p99_ns'),
    sync: latency('sync_p99_ns'),
    apply: latency('apply_p99_ns'),
    received: sum(nodeSamples, 'bytes_in_per_second'),
    sent: sum(nodeSamples, 'bytes_out_per_second'),
  }
}

/** A latency is averaged only over the samples that have measured one. */
function mean(samples: Sample[]): Sample {
  const count = (name: string) => (name.endsWith('_ns') ? samples.filter((sample) => sample[name]).length || 1 : samples.length)
  return Object.fromEntries(Object.keys(samples.at(-1)!).map((name) => [name, sum(samples, name) / count(name)]))
}

function parseSamples({ reply }: NodeReply): TimedSample[] {
  return items(reply).map(fields).map(({ time, json }) => ({ at: Number(time), sample: JSON.parse(text(json)) }))
}

/** Returns the mean of one node's samples in each step, by the start of the step. */
function groupBySteps(samples: TimedSample[], stepMs: number): Map<number, Sample> {
  const steps = new Map<number, Sample[]>()
  let previousAt = -Infinity
  for (const { at, sample } of samples) {
    const step = Math.floor(at / stepMs) * stepMs
    steps.set(step, [...(steps.get(step) ?? []), sample])
    // A late sample also covers the step that it has skipped.
    if (at - previousAt <= SAMPLE_INTERVAL_MAX_MS && previousAt < step - stepMs) steps.set(step - stepMs, [sample])
    previousAt = at
  }
  return new Map([...steps].map(([step, stepSamples]) => [step, mean(stepSamples)]))
}

/** Returns one point per step, from the oldest sample to the newest step that is due. */
function toPoints(replies: NodeReply[], stepMs: number): Point[] {
  const samplesByNode = replies.map(parseSamples)
  const stepsByNode = samplesByNode.map((samples) => groupBySteps(samples, stepMs))
  const oldestAt = Math.min(...samplesByNode.map((samples) => samples[0]?.at ?? Infinity))
  const newestAt = Math.max(...samplesByNode.map((samples) => samples.at(-1)?.at ?? -Infinity))
  const points: Point[] = []
  for (let at = Math.floor(oldestAt / stepMs) * stepMs; at <= newestAt; at += stepMs) {
    const nodeSamples = stepsByNode.map((steps) => steps.get(at)).filter((sample) => sample !== undefined)
    const missingNodes = replies.filter((_, index) => !stepsByNode[index]!.has(at)).map(({ node }) => node)
    points.push({ at, metrics: nodeSamples.length ? aggregate(nodeSamples) : null, missingNodes })
  }
  const isDue = (point: Point) => !point.missingNodes.length || point.at + SAMPLE_INTERVAL_MAX_MS + stepMs < newestAt
  // The start of the time range, or of the cluster, may lie within the first step.
  const start = points[0]?.missingNodes.length ? 1 : 0
  return points.slice(start, points.findLastIndex(isDue) + 1)
}

/** Returns the points of the last `spanMs` for the given nodes (default: all). */
export async function fetchSamples(spanMs: number, stepMs: number, nodes?: string[]): Promise<PartialResult<Point[]>> {
  const result = await callOnNodes(['CLUSTER', 'SAMPLES', 'SINCE', String(Date.now() - spanMs)], nodes)
  const silentNodes = result.gaps.flatMap((gap) => gap.node ?? [])
  return result.map((replies) => toPoints(replies, stepMs).map((point) => ({ ...point, missingNodes: [...point.missingNodes, ...silentNodes] })))
}

export const series = (points: Point[], name: keyof Metrics): (number | null)[] => points.map((point) => point.metrics?.[name] ?? null)
