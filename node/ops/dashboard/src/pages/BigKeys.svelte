<!-- Finds the largest and the most frequently used keys, and the prefixes that use the most memory. -->
<script module lang="ts">
  import { BigKeyScan } from '../lib/big-keys.svelte'

  /** Survives navigation, so that the Back button returns from a key to the results. */
  let scan = $state.raw<BigKeyScan>()
</script>

<script lang="ts">
  import { pluralize } from '../lib/format'
  import BigKeyTable from '../components/BigKeyTable.svelte'
  import DataView from '../components/DataView.svelte'
  import PrefixTable from '../components/PrefixTable.svelte'

  $effect(() => () => scan?.stop())

  function start(): void {
    scan = new BigKeyScan()
    scan.run()
  }
</script>

<div class="stack">
  <div class="row between">
    <h1>Big and hot keys</h1>
    {#if scan?.isRunning}<button onclick={scan.stop}>Stop</button>
    {:else}<button class="primary" onclick={start}>{scan ? 'Scan again' : 'Scan all keys'}</button>{/if}
  </div>
  <p class="muted">Scans the keys that you may read, in every database, at a few thousand keys per second. Leaving this page stops the scan.</p>
  {#if scan}
    {#if scan.data.state !== 'failed'}
      <div>
        {#if scan.isRunning && scan.progress !== undefined}<progress value={scan.progress} aria-label="Progress of the scan"></progress>{/if}
        <p class="muted small" role="status">{pluralize(scan.measuredCount, 'key')} measured{scan.isRunning ? ' so far' : ''}</p>
      </div>
    {/if}
    <DataView data={scan.data}>
      {#snippet children({ keys, prefixes, hasFrequency })}
        {#if keys.length}
          <PrefixTable summary={prefixes} />
          <BigKeyTable {keys} {hasFrequency} />
        {:else if scan?.data.state === 'current'}<p class="muted">There are no keys that you may read.</p>{/if}
      {/snippet}
    </DataView>
  {/if}
</div>

<style>
  progress { appearance: none; width: 100%; height: 6px; border: 0; border-radius: 3px; overflow: hidden; background: var(--sunken); }
  progress::-webkit-progress-bar { background: var(--sunken); }
  progress::-webkit-progress-value { background: var(--accent); }
  progress::-moz-progress-bar { background: var(--accent); }
</style>
