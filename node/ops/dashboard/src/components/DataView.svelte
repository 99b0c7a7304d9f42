<!-- Displays a value together with what is known about it: that it is loading, partial, stale or unavailable. -->
<script lang="ts" generics="T">
  import type { Snippet } from 'svelte'
  import { cluster } from '../lib/cluster.svelte'
  import type { Data } from '../lib/data'
  import { formatTime } from '../lib/format'
  import ErrorMessage from './ErrorMessage.svelte'

  const { data, children }: { data: Data<T>; children: Snippet<[T]> } = $props()
</script>

{#if data.state === 'loading'}
  <p class="muted notice">Loading…</p>
{:else if data.state === 'failed'}
  <div class="notice"><ErrorMessage text={data.error} /></div>
{:else}
  {#if data.state === 'stale'}
    <p class="warn notice" role="status">Not updated since {formatTime(data.at)}: {data.error}</p>
  {:else if data.state === 'partial'}
    <div class="warn notice" role="status">
      {#each data.gaps as { node, reason }, index (index)}
        <p>Incomplete{node ? `, without ${cluster.address(node)}` : ''}: {reason}</p>
      {/each}
    </div>
  {/if}
  {@render children(data.value)}
{/if}

<style>
  .notice { padding: 12px 0; overflow-wrap: anywhere; }
</style>
