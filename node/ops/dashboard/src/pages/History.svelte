<!-- Metric charts for the last hour, day or week. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { cluster } from '../lib/cluster.svelte'
  import { fetchEvents } from '../lib/events'
  import { formatBytes, formatCompact, formatCount, formatMicros, shardLetter } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { fetchSamples, type Point } from '../lib/samples'
  import SegmentedControl from '../components/SegmentedControl.svelte'
  import EmptyState from '../components/EmptyState.svelte'
  import Plot, { type Line } from '../components/Plot.svelte'

  /** Time range and step in milliseconds. The steps match the resolution that nodes retain. */
  const SPANS = { hour: [3600e3, 10e3], day: [86400e3, 300e3], week: [7 * 86400e3, 1800e3] } as const

  let span = $state<keyof typeof SPANS>('hour')
  let scope = $state('*')

  const selectedNodes = $derived.by(() => {
    const shard = cluster.status?.shards.find((shard) => shard.id === scope)
    return shard ? shard.nodes.map((node) => node.id) : [scope]
  })
  const query = new Query(() => fetchSamples(SPANS[span][0], SPANS[span][1], selectedNodes), 10_000)
  const recentEvents = new Query(() => fetchEvents(200), 10_000)

  $effect(() => {
    void [span, scope]
    untrack(query.refresh)
  })

  /** Charts start at the first sample, but show at least this many points. */
  const POINTS_MIN = 30
  const points = $derived.by(() => {
    const all = query.value ?? []
    const first = all.findIndex((point) => point.operations !== null)
    return first < 0 ? [] : all.slice(Math.max(0, Math.min(first - 1, all.length - POINTS_MIN)))
  })
  const times = $derived(points.map((point) => point.at))
  const line = (name: string, metric: keyof Point): Line => ({ name, values: points.map((point) => point[metric]) })
  const marks = $derived(
    (recentEvents.value ?? [])
      .filter((event) => event.kind === 'node-lost' || event.isFailover)
      .map(({ at, text }) => ({ at, text })),
  )
  const percent = (value: number) => `${(value * 100).toFixed(value < 1 && value > 0.99 ? 1 : 0)} %`
</script>

<div class="stack">
  <div class="row between">
    <h1>History</h1>
    <div class="row">
      <select bind:value={scope} aria-label="Nodes">
        <option value="*">All nodes</option>
        {#each cluster.status?.shards ?? [] as shard, shardIndex (shard.id)}
          <optgroup label="Shard {shardLetter(shardIndex)}">
            <option value={shard.id}>All of shard {shardLetter(shardIndex)}</option>
            {#each shard.nodes as node (node.id)}<option value={node.id}>{node.address}</option>{/each}
          </optgroup>
        {/each}
      </select>
      <SegmentedControl label="Time" bind:value={span} options={[['hour', 'Hour'], ['day', 'Day'], ['week', 'Week']]} />
    </div>
  </div>
  {#if times.length > 1}
    <div class="plots">
      <Plot title="Commands per second" {times} {marks} lines={[line('', 'operations')]} format={formatCompact} />
      <Plot
        title="Latency"
        {times}
        {marks}
        lines={[line('p50', 'p50'), line('p99', 'p99'), line('p99.9', 'p999')]}
        format={formatMicros}
      />
      <Plot title="Memory" base={1024} {times} {marks} lines={[line('', 'memory')]} format={formatBytes} />
      <Plot title="Hit ratio" {times} {marks} lines={[line('', 'hitRatio')]} format={percent} yMax={1} />
      <Plot title="Maximum replication lag (entries)" {times} {marks} lines={[line('', 'lag')]} format={formatCompact} />
      <Plot title="Traffic per second" base={1024} {times} {marks} lines={[line('in', 'received'), line('out', 'sent')]} format={formatBytes} />
      <Plot title="Keys (all replicas)" {times} {marks} lines={[line('', 'keys')]} format={formatCompact} />
      <Plot title="Clients" {times} {marks} lines={[line('', 'clients')]} format={formatCount} />
    </div>
    {#if marks.some((mark) => mark.at > times[0]!)}
      <p class="muted small">Dashed red lines mark node failures and failovers.</p>
    {/if}
  {:else}
    <EmptyState {query} text="No samples yet. Nodes record a sample every ten seconds." />
  {/if}
</div>

<style>
  .plots { display: grid; gap: 12px; grid-template-columns: repeat(auto-fit, minmax(min(100%, 430px), 1fr)); }
</style>
