<!-- The memory and the backlog of all search indexes, and the nodes whose indexes are not ready. -->
<script lang="ts">
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatCount, formatSum, pluralize } from '../lib/format'

  /** Counts of `INFO search`. They also cover the followers, which `FT.INFO` does not. */
  const NODE_STATES = [
    ['quoris_search_failed_indexes', 'Indexes that were discarded', 'error'],
    ['quoris_search_building_indexes', 'Indexes that are being built', 'warn'],
  ] as const

  const { count }: { count: number } = $props()

  function fieldOfLeaders(name: string): (number | undefined)[] {
    const leaders = (cluster.status?.shards ?? []).map(({ nodes }) => nodes.find(({ role }) => role === 'leader'))
    return leaders.map((leader) => leader && cluster.info(leader.id, name))
  }

  function describeNodes(name: string): string[] {
    return cluster.nodes.flatMap(({ id, address }) => {
      const indexCount = cluster.info(id, name)
      return indexCount ? [`${formatCount(indexCount)} on ${address}`] : []
    })
  }
</script>

<dl>
  <div class="card"><dt>Indexes</dt><dd>{formatCount(count)}</dd></div>
  <div class="card"><dt>Memory of all indexes</dt><dd>{formatSum(fieldOfLeaders('search_used_memory_indexes'), formatBytes)}</dd></div>
  <div class="card">
    <dt title="Changed keys that have yet to be indexed. A search indexes them before it runs.">Backlog</dt>
    <dd>{formatSum(fieldOfLeaders('quoris_search_backlog_keys'), (keyCount) => pluralize(keyCount, 'key'))}</dd>
  </div>
</dl>
{#each NODE_STATES as [name, label, severity] (name)}
  {const nodes = $derived(describeNodes(name))}
  {#if nodes.length}<p class={severity}>{label}: {nodes.join(', ')}</p>{/if}
{/each}

<style>
  dl { display: grid; gap: 12px; grid-template-columns: repeat(auto-fit, minmax(100px, 1fr)); }
  .card { padding: 12px 14px; display: grid; align-content: space-between; }
  dt { color: var(--muted); font-size: 12.5px; }
  dd { font-size: clamp(16px, 2vw, 22px); font-weight: 600; letter-spacing: -0.01em; line-height: 1.4; }
</style>
