<!-- The progress and the results of a search for keys. -->
<script lang="ts">
  import { escapeName, preview, type Bytes } from '../lib/bytes'
  import { formatCompact, formatDuration, pluralize } from '../lib/format'
  import type { KeySearch } from '../lib/key-search.svelte'
  import { route } from '../lib/route.svelte'
  import DataView from './DataView.svelte'
  import Pager from './Pager.svelte'
  import ScrollRegion from './ScrollRegion.svelte'

  const { search, selectedName }: { search: KeySearch; selectedName: Bytes | null } = $props()
</script>

<div class="row between">
  <p class="muted small" role="status">
    {#if search.isBusy}Searching: {pluralize(search.foundCount, 'key')} among about {formatCompact(search.scannedCount)}
    {:else if search.data.state === 'failed'}The search has failed
    {:else if search.data.state !== 'loading'}{pluralize(search.foundCount, 'key')} found{search.isComplete ? '' : ' so far'}{/if}
  </p>
  {#if search.isBusy}<button onclick={search.stop}>Stop</button>
  {:else if !search.isComplete && !search.hasNext}<button onclick={() => search.show()}>Continue</button>{/if}
</div>
<DataView data={search.data}>
  {#snippet children(rows)}
    {#key search.page}
      <ScrollRegion label="Keys">
        <ul>
          {#each rows as { name, type, ttlMs } (name)}
            <li>
              <a href={route.with({ key: escapeName(name) })} aria-current={name === selectedName}>
                <span class="badge">{type === 'none' ? 'deleted' : (type ?? 'unknown')}</span>
                <span class={['mono name', { deleted: type === 'none' }]}>{preview(name)}</span>
                {#if ttlMs === undefined}<span class="warn small">TTL unknown</span>
                {:else if ttlMs >= 0}<span class="muted small" title="TTL">{formatDuration(ttlMs / 1000)}</span>{/if}
              </a>
            </li>
          {/each}
        </ul>
      </ScrollRegion>
    {/key}
  {/snippet}
</DataView>
<Pager page={search.page} hasNext={search.hasNext} isBusy={search.isBusy} show={(page) => search.show(page)} />

<style>
  a { display: flex; gap: 10px; align-items: center; min-height: 32px; padding: 4px 8px; border-radius: 6px; color: inherit; text-decoration: none; white-space: nowrap; outline-offset: -2px; }
  a:hover { background: var(--sunken); }
  a[aria-current='true'] { background: var(--accent-soft); }
  .badge { flex: 0 0 auto; min-width: 62px; text-align: center; }
  .name { flex: 1; white-space: pre; overflow: hidden; text-overflow: ellipsis; }
  .deleted { color: var(--muted); text-decoration: line-through; }
  button { min-height: 0; padding: 0; border: 0; font-size: 12.5px; color: var(--accent); }
</style>
