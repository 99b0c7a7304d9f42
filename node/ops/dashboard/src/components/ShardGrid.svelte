<!-- Grid of nodes: one row per shard and, if there are several hosts, one column per host. -->
<script lang="ts">
  import type { NodeDocument, ShardDocument } from '../lib/api-types'
  import { cluster, keyCount } from '../lib/cluster.svelte'
  import { formatCompact, formatCount, pluralize, shardLetter } from '../lib/format'
  import Icon from './Icon.svelte'

  /** More columns than this are too narrow to read. */
  const COLUMNS_MAX = 6

  /** Nodes are polled at slightly different times, so a lag of up to this many entries counts as in sync. */
  const IN_SYNC_LAG_MAX = 50

  const { shards, onselect }: { shards: ShardDocument[]; onselect: (node: NodeDocument) => void } = $props()

  const host = (node: NodeDocument) => node.address.replace(/:\d+$/, '')
  const nodes = $derived(shards.flatMap((shard) => shard.nodes))
  const hosts = $derived([...new Set(nodes.map(host))].sort())
  const byHost = $derived(hosts.length > 1 && hosts.length <= COLUMNS_MAX)
  const columns = $derived(byHost ? hosts.length : Math.min(COLUMNS_MAX, Math.max(...shards.map((shard) => shard.nodes.length))))

  const zone = (name: string) => nodes.find((node) => host(node) === name)?.zone
  const cells = (shard: ShardDocument) =>
    byHost ? hosts.map((name) => shard.nodes.filter((node) => host(node) === name)) : shard.nodes.map((node) => [node])
  const name = (node: NodeDocument) => (byHost ? node.address.slice(host(node).length) : node.address)

  function statusLabel(node: NodeDocument): string {
    if (!node.reachable) return node.standby ? `Unreachable standby in ${node.site}` : 'Unreachable'
    if (node.health !== 'ok') return node.health
    if (node.role === 'leader') return 'Leader'
    if (node.standby) return `Standby in ${node.site}`
    if (node.lag_entries === null) return 'Lag unknown'
    return node.lag_entries > IN_SYNC_LAG_MAX ? `Lag: ${formatCount(node.lag_entries)} entries` : 'In sync'
  }
</script>

<div class="grid" style:--columns={columns}>
  {#if byHost}
    <div class="hosts" aria-hidden="true">
      <span></span>
      {#each hosts as name (name)}
        <span><span class="mono">{name}</span>{#if zone(name)} <span class="muted">in {zone(name)}</span>{/if}</span>
      {/each}
    </div>
  {/if}
  {#each shards as shard, shardIndex (shard.id)}
    {const keys = $derived(keyCount(shard))}
    <section aria-label="Shard {shardLetter(shardIndex)}">
      <div class="shard">
        <h3>Shard {shardLetter(shardIndex)}</h3>
        <p class="muted small">{pluralize(shard.slot_count, 'slot')}</p>
        {#if keys === undefined}<p class="warn small">Keys unknown</p>{:else}<p class="muted small">{pluralize(keys, 'key')}</p>{/if}
      </div>
      {#each cells(shard) as cell, column (column)}
        <div class="cell">
          {#each cell as node (node.id)}
            {const operations = $derived(cluster.info(node.id, 'instantaneous_ops_per_sec'))}
            <button
              class={{
                leader: node.role === 'leader' && node.reachable,
                unreachable: !node.reachable,
                unhealthy: node.reachable && node.health !== 'ok',
              }}
              onclick={() => onselect(node)}
            >
              <span class="name"><span class="mono">{#if byHost}<span class="sr-only">{host(node)}</span>{/if}{name(node)}</span></span>
              <span class="details">
                <span class="status">
                  {#if !node.reachable}<Icon name="broken" size={13} />
                  {:else if node.role === 'leader'}<Icon name="leader" size={13} />{/if}
                  {statusLabel(node)}
                </span>
                {#if operations !== undefined}
                  <span class="muted" title="{formatCount(operations)} commands per second">{formatCompact(operations)}/s</span>
                {/if}
              </span>
            </button>
          {/each}
        </div>
      {/each}
    </section>
  {/each}
</div>

<style>
  .grid { display: grid; gap: 8px; }
  section, .hosts { display: grid; gap: 8px; grid-template-columns: 104px repeat(var(--columns), minmax(0, 1fr)); }
  .hosts { font-size: 12.5px; padding-left: 2px; }
  .shard { align-self: center; }
  .cell { display: grid; gap: 6px; align-content: stretch; }
  button {
    display: grid;
    gap: 2px;
    text-align: left;
    justify-content: stretch;
    white-space: normal;
    padding: 8px 12px;
    font-weight: 400;
    border-radius: 7px;
  }
  .name { font-weight: 560; overflow-wrap: anywhere; }
  .details { display: flex; justify-content: space-between; gap: 8px; font-size: 12.5px; }
  .status { display: flex; gap: 5px; align-items: center; }
  .leader { background: var(--accent-soft); border-color: var(--accent); }
  .leader .status { color: var(--accent); font-weight: 600; }
  .unreachable { border: 1px dashed var(--error); background: var(--error-soft); }
  .unreachable .status { color: var(--error); font-weight: 600; }
  .unhealthy { border-color: var(--warn); }
  .unhealthy .status { color: var(--warn); font-weight: 600; }

  @media (max-width: 720px) {
    .hosts { display: none; }
    section { grid-template-columns: minmax(0, 1fr); gap: 6px; padding-bottom: 10px; }
    .shard { display: flex; gap: 10px; align-items: baseline; }
    .cell:empty { display: none; }
    .name .sr-only { position: static; width: auto; height: auto; clip-path: none; }
  }
</style>
