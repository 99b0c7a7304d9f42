<!-- The main metrics of the cluster, each with its last 15 minutes. -->
<script lang="ts">
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatCompact, formatCount, formatMicros, formatPercent, formatSum } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { fetchSamples, series, type Metrics } from '../lib/samples'
  import DataView from './DataView.svelte'
  import Sparkline from './Sparkline.svelte'

  const query = new Query(() => fetchSamples(15 * 60e3, 10e3), 10_000)

  const points = $derived(query.value ?? [])
  const completePoints = $derived(points.map((point) => (point.missingNodes.length ? { ...point, metrics: null } : point)))
  const operations = $derived(cluster.nodes.map((node) => cluster.info(node.id, 'instantaneous_ops_per_sec')))
  const memory = $derived(cluster.nodes.map((node) => node.memory_bytes))
  const clients = $derived(cluster.nodes.map((node) => cluster.clientCount(node.id)))

  function formatLatest(name: keyof Metrics, format: (value: number) => string): string {
    const point = points.at(-1)
    if (!point?.metrics) return 'unknown'
    const value = point.metrics[name]
    if (!point.missingNodes.length) return value === null ? '–' : format(value)
    return value === null ? 'unknown' : `${format(value)} (incomplete)`
  }
</script>

{#snippet tile(title: string, value: string, metric: keyof Metrics)}
  <div class="card">
    <dt>{title}</dt>
    <dd>{value}<Sparkline values={series(completePoints, metric)} /></dd>
  </div>
{/snippet}

<dl>
  {@render tile('Commands per second', formatSum(operations, formatCompact), 'operations')}
  {@render tile('Latency, p99', formatLatest('p99', formatMicros), 'p99')}
  {@render tile('Hit ratio', formatLatest('hitRatio', formatPercent), 'hitRatio')}
  {@render tile('Total memory', formatSum(memory, formatBytes), 'memory')}
  {@render tile('Clients', formatSum(clients, formatCount), 'clients')}
</dl>
{#if 'error' in query.data}
  <DataView data={query.data}><p class="muted small">This concerns the latency, the hit ratio and the charts.</p></DataView>
{/if}

<style>
  dl { display: grid; gap: 12px; grid-template-columns: repeat(auto-fit, minmax(170px, 1fr)); }
  .card { padding: 12px 14px; }
  dt { color: var(--muted); font-size: 12.5px; }
  dd { font-size: 22px; font-weight: 600; letter-spacing: -0.01em; line-height: 1.4; }
  @media (max-width: 720px) {
    dl { grid-template-columns: repeat(2, minmax(0, 1fr)); }
    .card:first-child { grid-column: 1 / -1; }
  }
</style>
