<!-- Metric charts for the last hour, day or week. -->
<script lang="ts">
  import { Choice } from '../lib/choice'
  import { cluster } from '../lib/cluster.svelte'
  import { fetchEvents } from '../lib/events'
  import { formatBytes, formatCompact, formatCount, formatMicros, formatPercent, shardLetter } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { route } from '../lib/route.svelte'
  import { fetchSamples, series, type Metrics, type Point } from '../lib/samples'
  import DataView from '../components/DataView.svelte'
  import Plot, { type Line } from '../components/Plot.svelte'
  import SegmentedControl from '../components/SegmentedControl.svelte'

  /** The steps match the resolution that nodes retain. */
  const SPANS = {
    hour: { spanMs: 3600e3, stepMs: 10e3 },
    day: { spanMs: 86400e3, stepMs: 300e3 },
    week: { spanMs: 7 * 86400e3, stepMs: 1800e3 },
  }
  /** Charts start at the first sample, but show at least this many steps. */
  const POINTS_MIN = 30
  const STAGES = ['forward', 'wait', 'replicate', 'sync', 'apply'] as const

  const span = new Choice('span', SPANS)
  /** The ID of a shard or of a node. Empty for all nodes. */
  const scope = $derived(route.get('nodes'))
  const selectedNodes = $derived.by(() => {
    if (!scope) return undefined
    const shard = cluster.status?.shards.find((shard) => shard.id === scope)
    return shard ? shard.nodes.map((node) => node.id) : [scope]
  })

  const samples = new Query(
    () => fetchSamples(SPANS[span.value].spanMs, SPANS[span.value].stepMs, selectedNodes),
    10_000,
    () => `${span.value} ${selectedNodes}`,
  )
  const events = new Query(() => fetchEvents(200), 10_000)

  const points = $derived(padStart(samples.value ?? []))
  const times = $derived(points.map((point) => point.at))
  const incomplete = $derived(points.map((point) => point.missingNodes.length > 0))
  const missingNodes = $derived([...new Set(points.flatMap((point) => point.missingNodes))].map(cluster.address).sort())
  const marks = $derived((events.value ?? []).filter((event) => event.kind === 'node-lost' || event.isFailover))
  const shared = $derived({ times, marks, incomplete })

  const line = (name: string, metric: keyof Metrics): Line => ({ name, values: series(points, metric) })

  function padStart(points: Point[]): Point[] {
    const [first] = points
    if (!first) return []
    const length = Math.max(POINTS_MIN - points.length, 0)
    const padding = Array.from({ length }, (_, index) => first.at - (length - index) * SPANS[span.value].stepMs)
    return [...padding.map((at) => ({ at, metrics: null, missingNodes: [] })), ...points]
  }
</script>

<div class="stack">
  <div class="row between">
    <h1>History</h1>
    <div class="row">
      <select value={scope} onchange={(event) => route.set({ nodes: event.currentTarget.value })} aria-label="Nodes">
        <option value="">All nodes</option>
        {#each cluster.status?.shards ?? [] as shard, shardIndex (shard.id)}
          <optgroup label="Shard {shardLetter(shardIndex)}">
            <option value={shard.id}>All of shard {shardLetter(shardIndex)}</option>
            {#each shard.nodes as node (node.id)}<option value={node.id}>{node.address}</option>{/each}
          </optgroup>
        {/each}
      </select>
      <SegmentedControl label="Time" bind:value={span.value} options={[['hour', 'Hour'], ['day', 'Day'], ['week', 'Week']]} />
    </div>
  </div>
  <DataView data={samples.data}>
    {#if points.length}
      {#if missingNodes.length}
        <p class="warn small">The shaded periods are incomplete. They lack samples of {missingNodes.join(', ')}.</p>
      {/if}
      <div class="plots">
        <Plot title="Commands per second" {...shared} lines={[line('', 'operations')]} format={formatCompact} />
        <Plot title="Latency" {...shared} lines={[line('p50', 'p50'), line('p99', 'p99'), line('p99.9', 'p999')]} format={formatMicros} />
        <Plot title="Where the time goes (p99)" {...shared} lines={STAGES.map((stage) => line(stage, stage))} format={formatMicros} isWide>
          Each line is the slowest node. A slow disk raises <em>sync</em>, and a slow link raises <em>replicate</em> but not <em>sync</em>.
          <em>Forward</em> includes the other stages.
        </Plot>
        <Plot title="Memory" base={1024} {...shared} lines={[line('', 'memory')]} format={formatBytes} />
        <Plot title="Hit ratio" {...shared} lines={[line('', 'hitRatio')]} format={formatPercent} yMax={1} />
        <Plot title="Maximum replication lag (entries)" {...shared} lines={[line('', 'lag')]} format={formatCompact} />
        <Plot title="Traffic per second" base={1024} {...shared} lines={[line('in', 'received'), line('out', 'sent')]} format={formatBytes} />
        <Plot title="Keys (all replicas)" {...shared} lines={[line('', 'keys')]} format={formatCompact} />
        <Plot title="Clients" {...shared} lines={[line('', 'clients')]} format={formatCount} />
      </div>
      <div>
        <p class="muted small">Dashed red lines mark node failures and failovers.</p>
        <DataView data={events.data}>
          {#if !marks.some((mark) => mark.at > times[0]!)}<p class="muted small">The recent events include none in this period.</p>{/if}
        </DataView>
      </div>
    {:else}
      <p class="muted">No samples yet. Nodes record a sample every ten seconds.</p>
    {/if}
  </DataView>
</div>

<style>
  .plots { display: grid; gap: 12px; grid-template-columns: repeat(auto-fit, minmax(min(100%, 430px), 1fr)); }
</style>
