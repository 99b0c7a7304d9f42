<!-- The key prefixes that use the most memory, each with a link to its keys. -->
<script lang="ts">
  import { escapeBytes } from '../lib/bytes'
  import { formatBytes, formatCount, formatPercent } from '../lib/format'
  import { prefixPattern } from '../lib/pattern'
  import type { PrefixSummary, Total } from '../lib/prefix-totals'
  import { link } from '../lib/route.svelte'
  import ScrollRegion from './ScrollRegion.svelte'

  const { summary }: { summary: PrefixSummary } = $props()

  const allBytes = $derived(summary.largest.reduce((sum, { bytes }) => sum + bytes, summary.rest.bytes))
</script>

{#snippet amounts({ bytes, keyCount }: Total)}
  <td class="number">{formatBytes(bytes)}</td>
  <td class="number muted">{formatPercent(bytes / allBytes)}</td>
  <td class="number">{formatCount(keyCount)}</td>
{/snippet}

<section class="card stack">
  <h2>Memory by prefix</h2>
  <ScrollRegion label="Memory by prefix">
    <table>
      <thead><tr><th>Prefix</th><th class="number">Size</th><th class="number">Share</th><th class="number">Keys</th><th class="number">Database</th></tr></thead>
      <tbody>
        {#each summary.largest as total (`${total.db}:${total.prefix}`)}
          <tr>
            {#if total.prefix}
              <td class="mono name"><a href={link('keys', { db: total.db || undefined, pattern: prefixPattern(total.prefix) })}>{escapeBytes(total.prefix)}</a></td>
            {:else}<td class="muted name">No prefix</td>{/if}
            {@render amounts(total)}
            <td class="number">{total.db}</td>
          </tr>
        {/each}
        {#if summary.rest.keyCount}<tr><td class="muted name">Other prefixes</td>{@render amounts(summary.rest)}<td></td></tr>{/if}
      </tbody>
    </table>
  </ScrollRegion>
  {#if !summary.isExact}<p class="muted small">There are too many prefixes to track, so “Other prefixes” may include some keys of those above.</p>{/if}
</section>

<style>
  .name { min-width: 120px; }
</style>
