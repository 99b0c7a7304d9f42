<!-- Per-command statistics and the command log (slow commands, large requests and large replies). -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { run } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatCount, formatMicros, formatTime } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { items, text } from '../lib/reply'
  import SegmentedControl from '../components/SegmentedControl.svelte'
  import EmptyState from '../components/EmptyState.svelte'
  import ScrollRegion from '../components/ScrollRegion.svelte'

  type Kind = 'all' | 'slow' | 'large-request' | 'large-reply'
  type Row = { name: string; calls: number; usec: number; failed: number; p99: number }
  type Entry = { key: string; at: number; cost: number; args: string; client: string; name: string; node: string }

  const TITLES = {
    all: 'By command',
    slow: 'Slow',
    'large-request': 'Large requests',
    'large-reply': 'Large replies',
  }
  const THRESHOLD_DIRECTIVES = {
    slow: 'commandlog-execution-slower-than',
    'large-request': 'commandlog-request-larger-than',
    'large-reply': 'commandlog-reply-larger-than',
  }

  let kind = $state<Kind>('all')

  /** Sums the `cmdstat_get:calls=3,usec=9,…` lines of all nodes. The p99 is the highest of any node. */
  async function fetchCommandStats(): Promise<Row[]> {
    const rows = new Map<string, Row>()
    for (const { replies } of await run([['INFO', 'commandstats', 'latencystats']], ['*'])) {
      for (const line of text(replies[0]).split('\n')) {
        const [, section, name, values] = /^(cmdstat|latency_percentiles_usec)_([^:]+):(.*)/.exec(line) ?? []
        if (!name) continue
        const row = rows.get(name) ?? { name, calls: 0, usec: 0, failed: 0, p99: 0 }
        rows.set(name, row)
        const stats = Object.fromEntries(values!.trim().split(',').map((pair) => pair.split('=')))
        if (section === 'cmdstat') {
          row.calls += +stats.calls
          row.usec += +stats.usec
          row.failed += +stats.failed_calls + +stats.rejected_calls
        } else row.p99 = Math.max(row.p99, +stats.p99)
      }
    }
    return [...rows.values()].sort((a, b) => b.usec - a.usec)
  }

  async function fetchCommandLog(kind: string): Promise<Entry[]> {
    const results = await run([['COMMANDLOG', 'GET', '100', kind]], ['*'])
    const entries = results.flatMap(({ id: node, replies }) =>
      items(replies[0]).map((entry) => {
        const [id, at, cost, args, client, name] = items(entry)
        return {
          key: `${node} ${text(id)}`,
          at: Number(at) * 1000,
          cost: Number(cost),
          args: items(args).map(text).join(' '),
          client: text(client),
          name: text(name),
          node,
        }
      }),
    )
    return entries.sort((a, b) => b.at - a.at || b.cost - a.cost).slice(0, 200)
  }

  const commandStats = new Query(() => fetchCommandStats(), 5000)
  const entries = new Query(() => (kind === 'all' ? Promise.resolve([]) : fetchCommandLog(kind)), 5000)
  $effect(() => {
    void kind
    untrack(entries.refresh)
  })

  const rows = $derived(commandStats.value ?? [])
  const total = $derived(rows.reduce((sum, row) => sum + row.usec, 0))
  const formatCost = $derived(kind === 'slow' ? formatMicros : formatBytes)
</script>

<div class="stack">
  <div class="row between">
    <h1>Commands</h1>
    <SegmentedControl label="View" bind:value={kind} options={Object.entries(TITLES) as [Kind, string][]} />
  </div>

  <section class="card" aria-label={TITLES[kind]}>
    {#if kind === 'all'}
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
                  <td class="number">{formatMicros(row.usec / Math.max(row.calls, 1))}</td>
                  <td class="number">{formatMicros(row.p99)}</td>
                  <td class="number {row.failed ? 'warn' : 'muted'}">{formatCount(row.failed)}</td>
                  <td><span class="bar"><i style:width="{(row.usec / Math.max(total, 1)) * 100}%"></i></span></td>
                </tr>
              {/each}
            </tbody>
          </table>
        </ScrollRegion>
      {:else}<EmptyState query={commandStats} text="No commands have run yet." />{/if}
    {:else if entries.value?.length}
      <ScrollRegion label="Commands">
        <table>
          <thead><tr><th>Time</th><th class="number">{kind === 'slow' ? 'Duration' : 'Size'}</th><th>Command</th><th>Client</th><th>Node</th></tr></thead>
          <tbody>
            {#each entries.value as entry (entry.key)}
              <tr>
                <td class="mono">{formatTime(entry.at)}</td>
                <td class="number">{formatCost(entry.cost)}</td>
                <td class="args mono">{entry.args}</td>
                <td class="mono">{entry.name || entry.client}</td>
                <td class="mono">{cluster.address(entry.node)}</td>
              </tr>
            {/each}
          </tbody>
        </table>
      </ScrollRegion>
    {:else}<EmptyState query={entries} text="No entries. The threshold is set by {THRESHOLD_DIRECTIVES[kind]}." />{/if}
  </section>
</div>

<style>
  .share { width: 26%; min-width: 110px; }
  .bar { display: block; height: 8px; margin-top: 6px; border-radius: 2px; background: var(--sunken); }
  .bar i { display: block; height: 100%; border-radius: 2px; background: var(--accent); min-width: 1px; }
  .args { min-width: 260px; }
</style>
