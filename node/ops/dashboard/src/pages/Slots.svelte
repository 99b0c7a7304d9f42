<!-- Slot ownership, per-slot statistics and migrations. -->
<script lang="ts">
  import { cluster } from '../lib/cluster.svelte'
  import DataView from '../components/DataView.svelte'
  import ErrorMessage from '../components/ErrorMessage.svelte'
  import MigrationList from '../components/MigrationList.svelte'
  import SlotStatistics from '../components/SlotStatistics.svelte'

  const JOBS_MAX = 12
</script>

<div class="stack">
  <h1>Slots</h1>
  <DataView data={cluster.data}>
    {#snippet children(status)}
      <SlotStatistics {status} />
      <section class="card" aria-labelledby="migrations">
        <h2 id="migrations">Migrations</h2>
        {#if status.jobs_error?.startsWith('NOPERM')}
          <p class="muted">Listing migrations needs the ACL rule <code>+cluster|migration</code>, which also allows starting and canceling them.</p>
        {:else if status.jobs_error}
          <ErrorMessage text={status.jobs_error} />
        {:else if status.jobs.length}
          <MigrationList jobs={status.jobs.slice(0, JOBS_MAX)} node={status.local_node} />
        {:else}
          <p class="muted">
            No recent migrations. <code>cluster-cli rebalance</code> balances the shards, and <code>cluster-cli reshard</code> migrates a given number of slots.
          </p>
        {/if}
      </section>
    {/snippet}
  </DataView>
</div>

<style>
  h2 { margin-bottom: 10px; }
</style>
