<!-- Slot ownership, per-slot statistics and migrations. -->
<script lang="ts">
  import type { Shard } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatCount, formatMicros, pluralize, shardLetter } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { fetchSlotStats, SLOTS, type SlotStats } from '../lib/slots'
  import SegmentedControl from '../components/SegmentedControl.svelte'
  import MigrationList from '../components/MigrationList.svelte'
  import ScrollRegion from '../components/ScrollRegion.svelte'
  import SlotMap from '../components/SlotMap.svelte'

  type Metric = 'owner' | 'keys' | 'bytes' | 'cpu'

  const status = $derived(cluster.status!)
  const query = new Query(() => fetchSlotStats(cluster.leaders()), 15_000)

  let metric = $state<Metric>('owner')
  let slot = $state(0)

  const owners = $derived.by(() => {
    const owners = new Int16Array(SLOTS).fill(-1)
    status.shards.forEach((shard, shardIndex) => shard.slots.forEach(([first, last]) => owners.fill(shardIndex, first, last + 1)))
    return owners
  })
  const activeJobs = $derived(status.jobs.filter((job) => job.state !== 'moved' && job.state !== 'cancelled'))
  const migrating = $derived.by(() => {
    const all = new Set<number>()
    for (const [first, last] of activeJobs.flatMap((job) => job.slots)) for (let index = first; index <= last; index++) all.add(index)
    return all
  })
  const keyCount = (shard: Shard) => shard.nodes.find((node) => node.role === 'leader')?.keys ?? 0
  const stats = $derived(query.value ?? [])
  const hasSlotStats = $derived(stats.some((entry) => entry.cpu !== undefined))

  const valueOf = (entry: SlotStats | undefined, metric: Metric) => (metric === 'owner' ? entry?.keys : entry?.[metric]) ?? 0
  const maxValue = $derived(Math.max(1, ...stats.map((entry) => valueOf(entry, metric))))
  // A logarithmic scale keeps typical slots distinguishable next to outliers.
  const heat = $derived(
    metric === 'owner' || !query.value
      ? null
      : Float32Array.from({ length: SLOTS }, (_, index) => Math.log1p(valueOf(stats[index], metric)) / Math.log1p(maxValue)),
  )
  const topSlots = $derived(
    stats
      .map((entry, slot) => ({ slot, ...entry }))
      .sort((a, b) => valueOf(b, metric) - valueOf(a, metric))
      .slice(0, 10)
      .filter((entry) => valueOf(entry, metric) > 0),
  )

  const formatters = { owner: formatCount, keys: formatCount, bytes: formatBytes, cpu: formatMicros }
  function describe(slot: number): string {
    const owner = owners[slot]!
    const entry = stats[slot]
    const parts = [`Slot ${slot}`, owner < 0 ? 'unassigned' : `shard ${shardLetter(owner)}`]
    if (entry) parts.push(pluralize(entry.keys, 'key'))
    if (entry?.bytes) parts.push(formatBytes(entry.bytes))
    if (migrating.has(slot)) parts.push('migrating')
    return parts.join(', ')
  }
</script>

<div class="stack">
  <h1>Slots</h1>
  <div class="columns">
    <section class="card" aria-label="Slot map">
      <div class="row between">
        <SegmentedControl
          label="Color by"
          bind:value={metric}
          options={[['owner', 'Shard'], ['keys', 'Keys'], ['bytes', 'Bytes', !hasSlotStats], ['cpu', 'Load', !hasSlotStats]]}
        />
        {#if metric !== 'owner'}
          <span class="scale small muted">0 <i aria-hidden="true"></i> {formatters[metric](maxValue)}</span>
        {/if}
      </div>
      <SlotMap {owners} {heat} {migrating} {describe} bind:slot />
      <p class="small" aria-live="polite">{describe(slot)}</p>
      {#if query.errorMessage}<p class="error small" role="alert">{query.errorMessage}</p>
      {:else if query.value && !hasSlotStats}
        <p class="muted small">Bytes and load require <code>cluster-slot-stats-enabled yes</code>.</p>
      {/if}
    </section>

    <div class="stack">
      <section class="card" aria-labelledby="shards">
        <h2 id="shards">Shards</h2>
        <ScrollRegion label="Shards">
          <table>
            <thead><tr><th>Shard</th><th class="number">Slots</th><th class="number">Keys</th><th class="share">Share of keys</th></tr></thead>
            <tbody>
              {#each status.shards as shard, shardIndex (shard.id)}
                <tr>
                  <td>{shardLetter(shardIndex)}</td>
                  <td class="number">{formatCount(shard.slot_count)}</td>
                  <td class="number">{formatCount(keyCount(shard))}</td>
                  <td><span class="bar"><i style:width="{(keyCount(shard) / Math.max(status.keys, 1)) * 100}%"></i></span></td>
                </tr>
              {/each}
            </tbody>
          </table>
        </ScrollRegion>
      </section>
      <section class="card" aria-labelledby="top-slots">
        <h2 id="top-slots">{metric === 'cpu' ? 'Busiest' : 'Largest'} slots</h2>
        {#if topSlots.length}
          <ScrollRegion label="Slots">
            <table>
              <thead>
                <tr>
                  <th>Slot</th><th>Shard</th><th class="number">Keys</th>
                  {#if hasSlotStats}<th class="number">Bytes</th><th class="number">CPU time</th>{/if}
                </tr>
              </thead>
              <tbody>
                {#each topSlots as entry (entry.slot)}
                  <tr>
                    <td><button class="plain slot" onclick={() => (slot = entry.slot)}>{entry.slot}</button></td>
                    <td>{shardLetter(owners[entry.slot]!)}</td>
                    <td class="number">{formatCount(entry.keys)}</td>
                    {#if hasSlotStats}<td class="number">{formatBytes(entry.bytes ?? 0)}</td><td class="number">{formatMicros(entry.cpu ?? 0)}</td>{/if}
                  </tr>
                {/each}
              </tbody>
            </table>
          </ScrollRegion>
        {:else}<p class="muted">{query.value ? 'There are no keys yet.' : 'Loading…'}</p>{/if}
      </section>
    </div>
  </div>

  <section class="card" aria-labelledby="migrations">
    <h2 id="migrations">Migrations</h2>
    {#if status.jobs.length}<MigrationList jobs={status.jobs.slice(0, 12)} />
    {:else}
      <p class="muted">
        No recent migrations. <code>cluster-cli rebalance</code> balances the shards, and <code>cluster-cli reshard</code> migrates a given number of slots.
      </p>
    {/if}
  </section>
</div>

<style>
  .columns { display: grid; gap: 16px; grid-template-columns: minmax(0, 1.15fr) minmax(0, 1fr); align-items: start; }
  .card { display: grid; gap: 10px; grid-template-columns: minmax(0, 1fr); }
  .scale { display: flex; gap: 6px; align-items: center; }
  .scale i { width: 90px; height: 9px; border-radius: 2px; background: linear-gradient(to right, var(--sunken), var(--accent)); }
  .share { width: 40%; }
  .bar { display: block; height: 8px; margin-top: 6px; border-radius: 2px; background: var(--sunken); }
  .bar i { display: block; height: 100%; border-radius: 2px; background: var(--accent); }
  .slot { min-height: 0; padding: 0 4px; margin-left: -4px; color: var(--accent); }
  td { padding-block: 5px; }
  @media (max-width: 1000px) { .columns { grid-template-columns: minmax(0, 1fr); } }
</style>
