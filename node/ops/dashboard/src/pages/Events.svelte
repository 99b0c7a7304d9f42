<!-- Cluster event log with a filter by kind. -->
<script lang="ts">
  import { fetchEvents } from '../lib/events'
  import { Query } from '../lib/query.svelte'
  import SegmentedControl from '../components/SegmentedControl.svelte'
  import EmptyState from '../components/EmptyState.svelte'
  import EventList from '../components/EventList.svelte'

  const FILTERS = {
    all: () => true,
    leaders: (kind: string) => ['leader-elected', 'node-lost', 'node-found', 'started', 'stopped'].includes(kind),
    slots: (kind: string) => kind === 'slots-moved' || kind.startsWith('migration'),
    changes: (kind: string) => ['config-changed', 'node-joined', 'node-left', 'node-moved', 'cluster-formed'].includes(kind),
  }

  let kind = $state<keyof typeof FILTERS>('all')
  const query = new Query(() => fetchEvents(500), 3000)
  const visibleEvents = $derived((query.value ?? []).filter((event) => FILTERS[kind](event.kind)))
</script>

<div class="stack">
  <div class="row between">
    <h1>Events</h1>
    <SegmentedControl
      label="Event type"
      bind:value={kind}
      options={[['all', 'All'], ['leaders', 'Nodes and leaders'], ['slots', 'Slots'], ['changes', 'Changes']]}
    />
  </div>
  <section class="card" aria-label="Events">
    {#if visibleEvents.length}<EventList events={visibleEvents} detailed />{:else}<EmptyState {query} text="No events of this type." />{/if}
  </section>
</div>
