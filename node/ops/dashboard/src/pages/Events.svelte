<!-- Cluster event log with a filter by kind. -->
<script lang="ts">
  import { Choice } from '../lib/choice'
  import { fetchEvents } from '../lib/events'
  import { Query } from '../lib/query.svelte'
  import DataView from '../components/DataView.svelte'
  import EventList from '../components/EventList.svelte'
  import SegmentedControl from '../components/SegmentedControl.svelte'

  const FILTERS = {
    all: () => true,
    leaders: (kind: string) => ['leader-elected', 'node-lost', 'node-found', 'started', 'stopped'].includes(kind),
    slots: (kind: string) => kind === 'slots-moved' || kind.startsWith('migration'),
    changes: (kind: string) => ['config-changed', 'node-joined', 'node-left', 'node-moved', 'cluster-formed'].includes(kind),
  }

  const filter = new Choice('type', FILTERS)
  const query = new Query(() => fetchEvents(500), 3000)
</script>

<div class="stack">
  <div class="row between">
    <h1>Events</h1>
    <SegmentedControl
      label="Event type"
      bind:value={filter.value}
      options={[['all', 'All'], ['leaders', 'Nodes and leaders'], ['slots', 'Slots'], ['changes', 'Changes']]}
    />
  </div>
  <section class="card" aria-label="Events">
    <DataView data={query.data}>
      {#snippet children(events)}
        {const matches = $derived(events.filter((event) => FILTERS[filter.value](event.kind)))}
        {#if matches.length}<EventList events={matches} detailed />{:else}<p class="muted">No events of this type.</p>{/if}
      {/snippet}
    </DataView>
  </section>
</div>
