<!-- Cluster health, key metrics, shards and recent events. -->
<script lang="ts">
  import { cluster } from '../lib/cluster.svelte'
  import { fetchEvents } from '../lib/events'
  import { formatBytes, formatCompact, formatCount, formatMicros, pluralize } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { fetchSamples, type Point } from '../lib/samples'
  import ShardGrid from '../components/ShardGrid.svelte'
  import ColocationRules from '../components/ColocationRules.svelte'
  import Endpoints from '../components/Endpoints.svelte'
  import EventList from '../components/EventList.svelte'
  import Icon from '../components/Icon.svelte'
  import Findings from '../components/Findings.svelte'
  import LastBackup from '../components/LastBackup.svelte'
  import MigrationList from '../components/MigrationList.svelte'
  import NodeDialog from '../components/NodeDialog.svelte'
  import Sparkline from '../components/Sparkline.svelte'

  const status = $derived(cluster.status!)
  const recent = new Query(() => fetchEvents(60), 3000)
  const metrics = new Query(() => fetchSamples(15 * 60e3, 10e3), 10_000)

  const TITLES = {
    ok: 'Healthy',
    degraded: 'Degraded: all slots are served, with reduced redundancy',
    broken: 'Part of the cluster is unavailable',
  }

  let selectedNode = $state<string | null>(null)
  const jobs = $derived(status.jobs.filter((job) => job.state !== 'moved' && job.state !== 'cancelled'))
  const nodes = $derived(cluster.nodes)

  // Sparklines start at the first sample.
  const points = $derived((metrics.value ?? []).slice(metrics.value?.findIndex((point) => point.operations !== null)))
  const latest = (name: keyof Point) => points.findLast((point) => point[name] !== null)?.[name] ?? null
  const series = (name: keyof Point) => points.map((point) => point[name])
  const memory = $derived(nodes.reduce((sum, node) => sum + (node.memory_bytes ?? 0), 0))
  const ratio = (value: number | null) => (value === null ? '–' : `${(value * 100).toFixed(value > 0.999 || value === 0 ? 0 : 1)} %`)
</script>

<div class="stack">
  <div>
    {#if cluster.errorMessage}<h1 class="broken"><Icon name="broken" size={20} />Cluster state unknown</h1>
    {:else}<h1 class="{status.state}"><Icon name={status.state} size={20} />{TITLES[status.state]}</h1>{/if}
    <p class="muted">
      {pluralize(status.shards.length, 'shard')}, {pluralize(nodes.length, 'node')}, {pluralize(status.keys, 'key')}
    </p>
  </div>

  {#if status.findings.length}<Findings findings={status.findings} />{/if}

  <dl class="tiles">
    <div class="card">
      <dt>Commands per second</dt>
      <dd>{formatCompact(cluster.samples.at(-1)?.operations ?? 0)}</dd>
      <Sparkline values={series('operations')} />
    </div>
    <div class="card">
      <dt title="From the arrival of a command to its reply, including the wait for the commit">Latency, p99</dt>
      <dd>{latest('p99') === null ? '–' : formatMicros(latest('p99')!)}</dd>
      <Sparkline values={series('p99')} />
    </div>
    <div class="card">
      <dt>Hit ratio</dt>
      <dd>{ratio(latest('hitRatio'))}</dd>
      <Sparkline values={series('hitRatio')} />
    </div>
    <div class="card">
      <dt>Total memory</dt>
      <dd>{formatBytes(memory)}</dd>
      <Sparkline values={series('memory')} />
    </div>
    <div class="card">
      <dt>Clients</dt>
      <dd>{formatCount(nodes.reduce((sum, node) => sum + Math.max(cluster.info(node.id, 'connected_clients') - 1, 0), 0))}</dd>
      <Sparkline values={series('clients')} />
    </div>
  </dl>

  <section class="card" aria-labelledby="nodes">
    <h2 id="nodes">Shards and nodes</h2>
    <ShardGrid shards={status.shards} onselect={(node) => (selectedNode = node.id)} />
  </section>

  {#if jobs.length}
    <section class="card" aria-labelledby="jobs">
      <h2 id="jobs">Active slot migrations</h2>
      <MigrationList {jobs} />
    </section>
  {/if}

  <section class="card" aria-labelledby="endpoints">
    <h2 id="endpoints">Endpoints</h2>
    <Endpoints />
  </section>

  <div class="columns">
    <section class="card" aria-labelledby="colocation">
      <h2 id="colocation">Colocation rules</h2>
      <ColocationRules />
    </section>
    <section class="card" aria-labelledby="backup">
      <h2 id="backup">Last backup</h2>
      <LastBackup />
    </section>
  </div>

  <section class="card" aria-labelledby="recent">
    <h2 id="recent">Recent events</h2>
    {#if recent.value?.length}<EventList events={recent.value.slice(0, 8)} />
    {:else}<p class="muted">{recent.errorMessage || (recent.value ? 'No events yet.' : 'Loading…')}</p>{/if}
  </section>
</div>

{#if selectedNode}<NodeDialog id={selectedNode} close={() => (selectedNode = null)} />{/if}

<style>
  h1 { display: flex; gap: 9px; align-items: center; }
  .ok :global(svg) { color: var(--accent); }
  .degraded { color: var(--warn); }
  .broken { color: var(--error); }
  .tiles { display: grid; gap: 12px; grid-template-columns: repeat(auto-fit, minmax(170px, 1fr)); }
  .tiles .card { padding: 12px 14px; }
  .columns { display: grid; gap: 16px; grid-template-columns: repeat(auto-fit, minmax(280px, 1fr)); }
  dt { color: var(--muted); font-size: 12.5px; }
  dd { font-size: 22px; font-weight: 600; letter-spacing: -0.01em; line-height: 1.4; }
  h2 { margin-bottom: 12px; }
  @media (max-width: 720px) {
    .tiles { grid-template-columns: repeat(2, minmax(0, 1fr)); }
    .tiles .card:first-child { grid-column: 1 / -1; }
  }
</style>
