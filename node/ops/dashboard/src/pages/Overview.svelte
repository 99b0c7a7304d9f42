<!-- Cluster health, key metrics, shards and recent events. -->
<script lang="ts">
  import { cluster, hasEnded, keyCount } from '../lib/cluster.svelte'
  import { fetchEvents } from '../lib/events'
  import { formatCount, formatSum, pluralize } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { route } from '../lib/route.svelte'
  import ColocationRules from '../components/ColocationRules.svelte'
  import DataView from '../components/DataView.svelte'
  import Endpoints from '../components/Endpoints.svelte'
  import EventList from '../components/EventList.svelte'
  import Findings from '../components/Findings.svelte'
  import Icon from '../components/Icon.svelte'
  import LastBackup from '../components/LastBackup.svelte'
  import MetricTiles from '../components/MetricTiles.svelte'
  import MigrationList from '../components/MigrationList.svelte'
  import NodeDialog from '../components/NodeDialog.svelte'
  import ShardGrid from '../components/ShardGrid.svelte'
  import SiteTable from '../components/SiteTable.svelte'

  const TITLES = {
    ok: 'Healthy',
    degraded: 'Degraded: all slots are served, with reduced redundancy',
    broken: 'Part of the cluster is unavailable',
    unknown: 'Cluster state unknown',
  }

  const recentEvents = new Query(() => fetchEvents(60), 3000)
  const selectedNode = $derived(route.get('node'))
</script>

<div class="stack">
  <div>
    <h1 class={cluster.health}><Icon name={cluster.health} size={20} />{TITLES[cluster.health]}</h1>
    <DataView data={cluster.data}>
      {#snippet children(status)}
        {const jobs = $derived(status.jobs.filter((job) => !hasEnded(job)))}
        <div class="stack">
          <p class="muted">
            {pluralize(status.shards.length, 'shard')}, {pluralize(cluster.nodes.length, 'node')}.
            Keys: {formatSum(status.shards.map(keyCount), formatCount)}
          </p>

          {#if status.findings.length}<Findings findings={status.findings} />{/if}

          <MetricTiles />

          {#if status.sites.length > 1}
            <section class="card" aria-labelledby="sites">
              <h2 id="sites">Sites</h2>
              <SiteTable sites={status.sites} />
            </section>
          {/if}

          <section class="card" aria-labelledby="nodes">
            <h2 id="nodes">Shards and nodes</h2>
            <ShardGrid shards={status.shards} onselect={(node) => route.set({ node: node.id })} />
          </section>

          {#if jobs.length}
            <section class="card" aria-labelledby="jobs">
              <h2 id="jobs">Active slot migrations</h2>
              <MigrationList {jobs} node={status.local_node} />
            </section>
          {/if}

          <section class="card" aria-labelledby="endpoints">
            <h2 id="endpoints">Endpoints</h2>
            <Endpoints />
          </section>

          <div class="columns">
            <section class="card" aria-labelledby="colocation">
              <h2 id="colocation">Colocation rules</h2>
              <ColocationRules {status} />
            </section>
            <section class="card" aria-labelledby="backup">
              <h2 id="backup">Last backup</h2>
              <LastBackup />
            </section>
          </div>
        </div>
        {#if selectedNode}
          {#key selectedNode}<NodeDialog id={selectedNode} close={() => route.set({ node: undefined })} />{/key}
        {/if}
      {/snippet}
    </DataView>
  </div>

  <section class="card" aria-labelledby="recent">
    <h2 id="recent">Recent events</h2>
    <DataView data={recentEvents.data}>
      {#snippet children(events)}
        {#if events.length}<EventList events={events.slice(0, 8)} />{:else}<p class="muted">No events yet.</p>{/if}
      {/snippet}
    </DataView>
  </section>
</div>

<style>
  h1 { display: flex; gap: 9px; align-items: center; }
  .ok :global(svg) { color: var(--accent); }
  .degraded { color: var(--warn); }
  .broken { color: var(--error); }
  .columns { display: grid; gap: 16px; grid-template-columns: repeat(auto-fit, minmax(280px, 1fr)); }
  h2 { margin-bottom: 12px; }
</style>
