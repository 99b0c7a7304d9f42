<!-- Calls and time by command, summed over all nodes. -->
<script lang="ts">
  import { callOnNodes, type NodeReply } from '../lib/api'
  import { formatCount, formatMicros } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { text } from '../lib/reply'
  import { RowOrder } from '../lib/row-order'
  import DataView from './DataView.svelte'
  import ScrollRegion from './ScrollRegion.svelte'
  import ShareBar from './ShareBar.svelte'

  /** `p99` is the highest of any node, and absent if no node tracks it. */
  type Row = { name: string; calls: number; usec: number; failed: number; p99?: number }

  const order = new RowOrder((row: Row) => row.name)
  const query = new Query(async () => (await callOnNodes(['INFO', 'commandstats', 'latencystats'])).map(toRows), 5000)

  /** Sums the `cmdstat_get:calls=3,usec=9,…` lines. */
  function toRows(replies: NodeReply[]): Row[] {
    const rows: Record<string, Row> = {}
    for (const line of replies.flatMap(({ reply }) => text(reply).split('\n'))) {
      const [, section, name, values] = /^(cmdstat|latency_percentiles_usec)_([^:]+):(.*)/.exec(line) ?? []
      if (!name || !values) continue
      const row = rows[name] ?? { name, calls: 0, usec: 0, failed: 0 }
      rows[name] = row
      const stats = Object.fromEntries(values.split(',').map((pair) => pair.split('=')))
      if (section === 'cmdstat') {
        row.calls += Number(stats.calls)
        row.usec += Number(stats.usec)
        row.failed += Number(stats.failed_calls) + Number(stats.rejected_calls)
      } else if (stats.p99) row.p99 = Math.max(row.p99 ?? 0, Number(stats.p99))
    }
    return order.arrange(Object.values(rows).sort((first, second) => second.usec - first.usec))
  }
</script>

<DataView data={query.data}>
  {#snippet children(rows)}
    {const total = $derived(rows.reduce((sum, row) => sum + row.usec, 0))}
    {#if rows.length}
      <ScrollRegion label="Commands">
        <table>
          <thead>
            <tr>
              <th>Command</th><th class="number">Calls</th><th class="number">Mean</th><th class="number">p99</th>
              <th class="number">Errors</th><th class="share">Share of total time</th>
            </tr>
          </thead>
          <tbody>
            {#each rows as row (row.name)}
              <tr>
                <td class="mono">{row.name.replace('|', ' ').toUpperCase()}</td>
                <td class="number">{formatCount(row.calls)}</td>
                <td class="number">{row.calls ? formatMicros(row.usec / row.calls) : '–'}</td>
                <td class="number">{row.p99 === undefined ? '–' : formatMicros(row.p99)}</td>
                <td class="number {row.failed ? 'warn' : 'muted'}">{formatCount(row.failed)}</td>
                <td><ShareBar value={row.usec} {total} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      </ScrollRegion>
    {:else}<p class="muted">No commands have run yet.</p>{/if}
  {/snippet}
</DataView>

<style>
  .share { width: 26%; min-width: 110px; }
  td.mono { white-space: nowrap; }
</style>
