<!-- Slot ownership, per-slot statistics and migrations. -->
<script lang="ts">
  import type { Shard } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { bytes, count, pluralize, letter, micros } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { slots, SLOTS, type SlotStats } from '../lib/slots'
  import SegmentedControl from '../components/SegmentedControl.svelte'
  import MigrationList from '../components/MigrationList.svelte'
  import ScrollRegion from '../components/ScrollRegion.svelte'
  import SlotMap from '../components/SlotMap.svelte'

  type By = 'owner' | 'keys' | 'bytes' | 'cpu'

  const status = $derived(cluster.status!)
  const query = new Query(() => slots(cluster.leaders()), 15_000)

  let by = $state<By>('owner')
  let slot = $state(0)

  const owners = $derived.by(() => {
    const owners = new Int16Array(SLOTS).fill(-1)
    status.shards.forEach((shard, place) => shard.slots.forEach(([first, last]) => owners.fill(place, first, last + 1)))
    return owners
  })
  const active = $derived(status.jobs.filter((job) => job.state !== 'moved' && job.state !== 'cancelled'))
  const moving = $derived.by(() => {
    const all = new Set<number>()
    for (const [first, last] of active.flatMap((job) => job.slots)) for (let at = first; at <= last; at++) all.add(at)
    return all
  })
  const keysOf = (shard: Shard) => shard.nodes.find((node) => node.role === 'leader')?.keys ?? 0
  const stats = $derived(query.value ?? [])
  const hasSlotStats = $derived(stats.some((it) => it.cpu !== undefined))

  const of = (it: SlotStats | undefined, by: By) => (by === 'owner' ? it?.keys : it?.[by]) ?? 0
  const most = $derived(Math.max(1, ...stats.map((it) => of(it, by))))
  // A logarithmic scale keeps typical slots distinguishable next to outliers.
  const heat = $derived(
    by === 'owner' || !query.value
      ? null
      : Float32Array.from({ length: SLOTS }, (_, at) => Math.log1p(of(stats[at], by)) / Math.log1p(most)),
  )
  const heaviest = $derived(
    stats
      .map((it, slot) => ({ slot, ...it }))
      .sort((one, other) => of(other, by) - of(one, by))
      .slice(0, 10)
      .filter((it) => of(it, by) > 0),
  )

  const shown = { owner: count, keys: count, bytes, cpu: micros }
  function describe(slot: number): string {
    const owner = owners[slot]!
    const it = stats[slot]
    const parts = [`Slot ${slot}`, owner < 0 ? 'unassigned' : `shard ${letter(owner)}`]
    if (it) parts.push(pluralize(it.keys, 'key'))
    if (it?.bytes) parts.push(bytes(it.bytes))
    if (moving.has(slot)) parts.push('migrating')
    return parts.join(', ')
  }
</script>

<div class="stack">
  <h1>Slots</h1>
  <div class="halves">
    <section class="card" aria-label="Slot map">
      <div class="row between">
        <SegmentedControl
          label="Color by"
          bind:value={by}
          options={[['owner', 'Shard'], ['keys', 'Keys'], ['bytes', 'Bytes', !hasSlotStats], ['cpu', 'Load', !hasSlotStats]]}
        />
        {#if by !== 'owner'}
          <span class="scale small muted">0 <i aria-hidden="true"></i> {shown[by](most)}</span>
        {/if}
      </div>
      <SlotMap {owners} {heat} {moving} {describe} bind:slot />
      <p class="small" aria-live="polite">{describe(slot)}</p>
      {#if query.errorMessage}<p class="bad small" role="alert">{query.errorMessage}</p>
      {:else if query.value && !hasSlotStats}
        <p class="muted small">Bytes and load require <code>cluster-slot-stats-enabled yes</code>.</p>
      {/if}
    </section>

    <div class="stack">
      <section class="card" aria-labelledby="shares">
        <h2 id="shares">Shards</h2>
        <ScrollRegion label="Shards">
          <table>
            <thead><tr><th>Shard</th><th class="number">Slots</th><th class="number">Keys</th><th class="share">Share of keys</th></tr></thead>
            <tbody>
              {#each status.shards as shard, place (shard.id)}
                <tr>
                  <td>{letter(place)}</td>
                  <td class="number">{count(shard.slot_count)}</td>
                  <td class="number">{count(keysOf(shard))}</td>
                  <td><span class="bar"><i style:width="{(keysOf(shard) / Math.max(status.keys, 1)) * 100}%"></i></span></td>
                </tr>
              {/each}
            </tbody>
          </table>
        </ScrollRegion>
      </section>
      <section class="card" aria-labelledby="heavy">
        <h2 id="heavy">{by === 'cpu' ? 'Busiest' : 'Largest'} slots</h2>
        {#if heaviest.length}
          <ScrollRegion label="Slots">
            <table>
              <thead>
                <tr>
                  <th>Slot</th><th>Shard</th><th class="number">Keys</th>
                  {#if hasSlotStats}<th class="number">Bytes</th><th class="number">CPU time</th>{/if}
                </tr>
              </thead>
              <tbody>
                {#each heaviest as it (it.slot)}
                  <tr>
                    <td><button class="plain slot" onclick={() => (slot = it.slot)}>{it.slot}</button></td>
                    <td>{letter(owners[it.slot]!)}</td>
                    <td class="number">{count(it.keys)}</td>
                    {#if hasSlotStats}<td class="number">{bytes(it.bytes ?? 0)}</td><td class="number">{micros(it.cpu ?? 0)}</td>{/if}
                  </tr>
                {/each}
              </tbody>
            </table>
          </ScrollRegion>
        {:else}<p class="muted">{query.value ? 'There are no keys yet.' : 'Loading…'}</p>{/if}
      </section>
    </div>
  </div>

  <section class="card" aria-labelledby="moves">
    <h2 id="moves">Migrations</h2>
    {#if status.jobs.length}<MigrationList jobs={status.jobs.slice(0, 12)} />
    {:else}
      <p class="muted">
        No recent migrations. <code>cluster-cli rebalance</code> balances the shards, and <code>cluster-cli reshard</code> migrates a given number of slots.
      </p>
    {/if}
  </section>
</div>

<style>
  .halves { display: grid; gap: 16px; grid-template-columns: minmax(0, 1.15fr) minmax(0, 1fr); align-items: start; }
  .card { display: grid; gap: 10px; grid-template-columns: minmax(0, 1fr); }
  .scale { display: flex; gap: 6px; align-items: center; }
  .scale i { width: 90px; height: 9px; border-radius: 2px; background: linear-gradient(to right, var(--sunken), var(--accent)); }
  .share { width: 40%; }
  .bar { display: block; height: 8px; margin-top: 6px; border-radius: 2px; background: var(--sunken); }
  .bar i { display: block; height: 100%; border-radius: 2px; background: var(--accent); }
  .slot { min-height: 0; padding: 0 4px; margin-left: -4px; color: var(--accent); }
  td { padding-block: 5px; }
  @media (max-width: 1000px) { .halves { grid-template-columns: minmax(0, 1fr); } }
</style>
