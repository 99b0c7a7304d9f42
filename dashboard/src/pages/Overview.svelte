<!-- Whether something is wrong, and where. -->
<script lang="ts">
  import { cluster } from '../lib/cluster.svelte'
  import { events } from '../lib/events'
  import { bytes, count, counted, micros, short } from '../lib/format'
  import { Look } from '../lib/look.svelte'
  import { samples, type Point } from '../lib/samples'
  import Drawing from '../parts/Drawing.svelte'
  import Events from '../parts/Events.svelte'
  import Icon from '../parts/Icon.svelte'
  import Findings from '../parts/Findings.svelte'
  import Jobs from '../parts/Jobs.svelte'
  import NodeDialog from '../parts/NodeDialog.svelte'
  import Spark from '../parts/Spark.svelte'

  const survey = $derived(cluster.survey!)
  const news = new Look(() => events(60), 3000)
  const past = new Look(() => samples(15 * 60e3, 10e3), 10_000)

  const TITLES = {
    ok: 'All is well',
    degraded: 'Everything is served, with less redundancy than meant',
    broken: 'Part of the cluster is unavailable',
  }

  let chosen = $state<string | null>(null)
  const jobs = $derived(survey.jobs.filter((job) => job.state !== 'moved' && job.state !== 'cancelled'))
  const nodes = $derived(cluster.nodes)

  // A young cluster's curve begins where it does.
  const points = $derived((past.value ?? []).slice(past.value?.findIndex((point) => point.operations !== null)))
  const last = (name: keyof Point) => points.findLast((point) => point[name] !== null)?.[name] ?? null
  const of = (name: keyof Point) => points.map((point) => point[name])
  const memory = $derived(nodes.reduce((sum, node) => sum + (node.memory_bytes ?? 0), 0))
  const ratio = (value: number | null) => (value === null ? '–' : `${(value * 100).toFixed(value > 0.999 || value === 0 ? 0 : 1)} %`)
</script>

<div class="stack">
  <div>
    {#if cluster.trouble}<h1 class="broken"><Icon name="broken" size={20} />The state of the cluster is unknown</h1>
    {:else}<h1 class="{survey.state}"><Icon name={survey.state} size={20} />{TITLES[survey.state]}</h1>{/if}
    <p class="muted">
      {counted(survey.shards.length, 'shard')}, {counted(nodes.length, 'node')}, {counted(survey.keys, 'key')}
    </p>
  </div>

  {#if survey.findings.length}<Findings findings={survey.findings} />{/if}

  <dl class="tiles">
    <div class="card">
      <dt>Commands per second</dt>
      <dd>{short(cluster.past.at(-1)?.operations ?? 0)}</dd>
      <Spark values={of('operations')} />
    </div>
    <div class="card">
      <dt title="From the arrival of a command to its reply, including the wait for the commit">Latency, p99</dt>
      <dd>{last('p99') === null ? '–' : micros(last('p99')!)}</dd>
      <Spark values={of('p99')} />
    </div>
    <div class="card">
      <dt>Hit ratio</dt>
      <dd>{ratio(last('hits'))}</dd>
      <Spark values={of('hits')} />
    </div>
    <div class="card">
      <dt>Memory of all nodes</dt>
      <dd>{bytes(memory)}</dd>
      <Spark values={of('memory')} />
    </div>
    <div class="card">
      <dt>Clients</dt>
      <dd>{count(nodes.reduce((sum, node) => sum + Math.max(cluster.info(node.id, 'connected_clients') - 1, 0), 0))}</dd>
      <Spark values={of('clients')} />
    </div>
  </dl>

  <section class="card" aria-labelledby="nodes">
    <h2 id="nodes">Shards and their nodes</h2>
    <Drawing shards={survey.shards} choose={(node) => (chosen = node.id)} />
  </section>

  {#if jobs.length}
    <section class="card" aria-labelledby="jobs">
      <h2 id="jobs">Slots on the move</h2>
      <Jobs {jobs} />
    </section>
  {/if}

  <section class="card" aria-labelledby="news">
    <h2 id="news">What has happened</h2>
    {#if news.value?.length}<Events events={news.value.slice(0, 8)} />
    {:else}<p class="muted">{news.trouble || (news.value ? 'Nothing yet.' : 'Asking the nodes…')}</p>{/if}
  </section>
</div>

{#if chosen}<NodeDialog id={chosen} close={() => (chosen = null)} />{/if}

<style>
  h1 { display: flex; gap: 9px; align-items: center; }
  .ok :global(svg) { color: var(--accent); }
  .degraded { color: var(--warn); }
  .broken { color: var(--bad); }
  .tiles { display: grid; gap: 12px; grid-template-columns: repeat(auto-fit, minmax(170px, 1fr)); }
  .tiles .card { padding: 12px 14px; }
  dt { color: var(--muted); font-size: 12.5px; }
  dd { font-size: 22px; font-weight: 600; letter-spacing: -0.01em; line-height: 1.4; }
  h2 { margin-bottom: 12px; }
  @media (max-width: 720px) {
    .tiles { grid-template-columns: repeat(2, minmax(0, 1fr)); }
    .tiles .card:first-child { grid-column: 1 / -1; }
  }
</style>
