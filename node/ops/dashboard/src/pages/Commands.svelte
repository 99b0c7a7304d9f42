<!-- Per-command statistics and the command log (slow commands, large requests and large replies). -->
<script lang="ts">
  import { Choice } from '../lib/choice'
  import CommandLog from '../components/CommandLog.svelte'
  import CommandStatistics from '../components/CommandStatistics.svelte'
  import SegmentedControl from '../components/SegmentedControl.svelte'

  const TITLES = {
    all: 'By command',
    slow: 'Slow',
    'large-request': 'Large requests',
    'large-reply': 'Large replies',
  }

  const view = new Choice('view', TITLES)
</script>

<div class="stack">
  <div class="row between">
    <h1>Commands</h1>
    <SegmentedControl label="View" bind:value={view.value} options={Object.entries(TITLES) as [keyof typeof TITLES, string][]} />
  </div>

  <section class="card" aria-label={TITLES[view.value]}>
    {#if view.value === 'all'}<CommandStatistics />{:else}<CommandLog kind={view.value} />{/if}
  </section>
</div>
