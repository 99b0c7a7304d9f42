<!-- The top keys of a scan, by size or by access frequency. -->
<script lang="ts">
  import { topKeys, type MeasuredKey, type Metric } from '../lib/big-keys.svelte'
  import { formatBytes, formatDuration } from '../lib/format'
  import KeyLink from './KeyLink.svelte'
  import ScrollRegion from './ScrollRegion.svelte'

  const { keys, hasFrequency }: { keys: MeasuredKey[]; hasFrequency: boolean } = $props()

  let sortBy = $state<Metric>('bytes')

  function formatTtl({ type, ttlMs }: MeasuredKey): string {
    if (ttlMs === undefined) return 'unknown'
    if (type === 'none') return ''
    return ttlMs < 0 ? 'never' : formatDuration(ttlMs / 1000)
  }
</script>

{#snippet sortHeader(metric: Metric, label: string)}
  <th class="number"><button class="plain" aria-pressed={sortBy === metric} onclick={() => (sortBy = metric)}>{label}{sortBy === metric ? ' ↓' : ''}</button></th>
{/snippet}

<section class="card stack">
  <h2>Top keys</h2>
  <ScrollRegion label="Top keys">
    <table>
      <thead>
        <tr>
          <th>Key</th>
          {@render sortHeader('bytes', 'Size')}
          {#if hasFrequency}{@render sortHeader('frequency', 'Frequency')}{/if}
          <th>Database</th><th>Type</th><th class="number">Expires in</th>
        </tr>
      </thead>
      <tbody>
        {#each topKeys(keys, sortBy) as key (key)}
          <tr>
            <td class="mono name"><KeyLink db={key.db} name={key.name} /></td>
            <td class="number">{formatBytes(key.bytes)}</td>
            {#if hasFrequency}<td class="number">{key.frequency ?? 'unknown'}</td>{/if}
            <td>{key.db}</td>
            <td>{key.type === 'none' ? 'deleted' : (key.type ?? 'unknown')}</td>
            <td class="number muted">{formatTtl(key)}</td>
          </tr>
        {/each}
      </tbody>
    </table>
  </ScrollRegion>
  {#if !hasFrequency}
    <p class="muted small">Access frequency requires an LFU <code>maxmemory-policy</code> and <code>OBJECT FREQ</code>. For load per slot, see <a href="#/slots">Slots</a>.</p>
  {/if}
</section>

<style>
  th button { min-height: 0; padding: 0; border: 0; color: inherit; }
  .name { min-width: 160px; }
</style>
