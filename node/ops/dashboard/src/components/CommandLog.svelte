<!-- One of the command logs of all nodes, newest entry first. -->
<script lang="ts">
  import { callOnNodes, type NodeReply } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatMicros, formatTime } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { items, text } from '../lib/reply'
  import { link } from '../lib/route.svelte'
  import DataView from './DataView.svelte'
  import ScrollRegion from './ScrollRegion.svelte'

  const THRESHOLD_DIRECTIVES = {
    slow: 'commandlog-execution-slower-than',
    'large-request': 'commandlog-request-larger-than',
    'large-reply': 'commandlog-reply-larger-than',
  }
  const ROWS_MAX = 200

  type Entry = { node: string; id: number; at: number; cost: number; args: string; address: string; name: string }

  const { kind }: { kind: keyof typeof THRESHOLD_DIRECTIVES } = $props()

  const query = new Query(async () => (await callOnNodes(['COMMANDLOG', 'GET', '100', kind])).map(toEntries), 5000, () => kind)
  const formatCost = $derived(kind === 'slow' ? formatMicros : formatBytes)
  const directive = $derived(THRESHOLD_DIRECTIVES[kind])

  function toEntries(replies: NodeReply[]): Entry[] {
    const entries = replies.flatMap(({ node, reply }) =>
      items(reply).map(items).map(([id, seconds, cost, args, address, name]) => ({
        node,
        id: Number(id),
        at: Number(seconds) * 1000,
        cost: Number(cost),
        args: text(args),
        address: text(address),
        name: text(name),
      })),
    )
    entries.sort((first, second) => second.at - first.at || first.node.localeCompare(second.node) || second.id - first.id)
    return entries.slice(0, ROWS_MAX)
  }
</script>

<DataView data={query.data}>
  {#snippet children(entries)}
    {#if entries.length}
      <ScrollRegion label="Commands">
        <table>
          <thead><tr><th>Time</th><th class="number">{kind === 'slow' ? 'Duration' : 'Size'}</th><th>Command</th><th>Client</th><th>Node</th></tr></thead>
          <tbody>
            {#each entries as entry (`${entry.node} ${entry.id}`)}
              <tr>
                <td class="mono">{formatTime(entry.at)}</td>
                <td class="number">{formatCost(entry.cost)}</td>
                <td class="args mono">{entry.args}</td>
                <td class="mono">{entry.address}{#if entry.name}<br /><span class="muted">{entry.name}</span>{/if}</td>
                <td class="mono">{cluster.address(entry.node)}</td>
              </tr>
            {/each}
          </tbody>
        </table>
      </ScrollRegion>
    {:else}
      <p class="muted">No entries. The threshold is set by <a href={link('configuration', { search: directive })}>{directive}</a>.</p>
    {/if}
  {/snippet}
</DataView>

<style>
  td { white-space: nowrap; }
  .args { min-width: 260px; white-space: normal; }
</style>
