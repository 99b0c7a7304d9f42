<!-- The slot map, and the tables of shards and of the largest slots. -->
<script lang="ts">
  import type { Status } from '../lib/api-types'
  import { Choice } from '../lib/choice'
  import { hasEnded, keyCount, servingLeader } from '../lib/cluster.svelte'
  import { formatBytes, formatCount, formatMicros, formatOrUnknown, pluralize, shardLetter } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { route } from '../lib/route.svelte'
  import { RowOrder } from '../lib/row-order'
  import { fetchSlotStats, SLOTS, type SlotStats } from '../lib/slots'
  import DataView from './DataView.svelte'
  import ScrollRegion from './ScrollRegion.svelte'
  import SegmentedControl from './SegmentedControl.svelte'
  import ShareBar from './ShareBar.svelte'
  import SlotMap from './SlotMap.svelte'

  const FORMATTERS = { owner: formatCount, keys: formatCount, bytes: formatBytes, cpu: formatMicros }
  const TOP_SLOT_COUNT = 10

  const { status }: { status: Status } = $props()

  const leaderIds = () => status.shards.map((shard) => servingLeader(shard)?.id).join()
  const query = new Query(() => fetchSlotStats(status.shards), 15_000, leaderIds)
  const color = new Choice('color', FORMATTERS)

  let hoveredSlot = $state<number>()
  let selectedSlot = $derived.by(() => {
    const slot = Number(route.get('slot'))
    return Number.isInteger(slot) && slot >= 0 && slot < SLOTS ? slot : 0
  })

  const owners = $derived.by(() => {
    const owners = new Int16Array(SLOTS).fill(-1)
    status.shards.forEach((shard, shardIndex) => shard.slots.forEach(([first, last]) => owners.fill(shardIndex, first, last + 1)))
    return owners
  })
  const migrating = $derived.by(() => {
    const ranges = status.jobs.filter((job) => !hasEnded(job)).flatMap((job) => job.slots)
    return new Set(ranges.flatMap(([first, last]) => Array.from({ length: last - first + 1 }, (_, offset) => first + offset)))
  })
  const knownKeyCount = $derived(status.shards.reduce((sum, shard) => sum + (keyCount(shard) ?? 0), 0))

  const stats = $derived([...(query.value?.values() ?? [])])
  const hasSlotStats = $derived(stats.some((entry) => entry.cpu !== undefined))
  /** The map shows the owners while the selected metric is unknown. */
  const metric = $derived((color.value === 'keys' ? query.value : hasSlotStats) ? color.value : 'owner')
  const valueOf = (entry: SlotStats | undefined) => entry?.[metric === 'owner' ? 'keys' : metric] ?? NaN
  const ranking = $derived(stats.filter((entry) => valueOf(entry) > 0).sort((first, second) => valueOf(second) - valueOf(first) || first.slot - second.slot))
  const maxValue = $derived(valueOf(ranking[0]) || 1)
  // A logarithmic scale keeps typical slots distinguishable next to outliers.
  const heatOf = (slot: number) => Math.log1p(valueOf(query.value?.get(slot))) / Math.log1p(maxValue)
  const heat = $derived(metric === 'owner' ? null : Float32Array.from({ length: SLOTS }, (_, slot) => heatOf(slot)))
  const order = $derived.by(() => {
    void metric
    return new RowOrder((entry: SlotStats) => entry.slot)
  })
  const topSlots = $derived(order.arrange(ranking.slice(0, TOP_SLOT_COUNT)))

  const ownerName = (slot: number) => (owners[slot]! < 0 ? 'none' : shardLetter(owners[slot]!))

  function describe(slot: number): string {
    const entry = query.value?.get(slot)
    const parts = [`Slot ${slot}`, owners[slot]! < 0 ? 'unassigned' : `shard ${ownerName(slot)}`]
    parts.push(entry ? pluralize(entry.keys, 'key') : 'keys unknown')
    if (entry?.bytes) parts.push(formatBytes(entry.bytes))
    if (migrating.has(slot)) parts.push('migrating')
    return parts.join(', ')
  }

  function select(slot: number) {
    selectedSlot = slot
    hoveredSlot = undefined
    location.replace(route.with({ slot }))
  }
</script>

<div class="columns">
  <section class="card" aria-label="Slot map">
    <div class="row between">
      <SegmentedControl
        label="Color by"
        bind:value={() => metric, (name) => (color.value = name)}
        options={[['owner', 'Shard'], ['keys', 'Keys', !query.value], ['bytes', 'Bytes', !hasSlotStats], ['cpu', 'Load', !hasSlotStats]]}
      />
      {#if heat}<span class="scale small muted">0 <i aria-hidden="true"></i> {FORMATTERS[metric](maxValue)}</span>{/if}
    </div>
    <SlotMap {owners} {heat} {migrating} {describe} slot={selectedSlot} onselect={select} onhover={(slot) => (hoveredSlot = slot)} />
    <p class="small" aria-live="polite">{describe(hoveredSlot ?? selectedSlot)}</p>
    {#if heat?.some(Number.isNaN)}<p class="warn small">The values of the gray slots are unknown.</p>{/if}
    {#if query.value && !hasSlotStats}
      <p class="muted small">Bytes and load require <code>cluster-slot-stats-enabled yes</code>.</p>
    {/if}
  </section>

  <div class="stack">
    <section class="card" aria-labelledby="shards">
      <h2 id="shards">Shards</h2>
      <ScrollRegion label="Table of shards">
        <table>
          <thead><tr><th>Shard</th><th class="number">Slots</th><th class="number">Keys</th><th class="share">Share of keys</th></tr></thead>
          <tbody>
            {#each status.shards as shard, shardIndex (shard.id)}
              {const keys = $derived(keyCount(shard))}
              <tr>
                <td>{shardLetter(shardIndex)}</td>
                <td class="number">{formatCount(shard.slot_count)}</td>
                <td class="number">{formatOrUnknown(keys, formatCount)}</td>
                <td>{#if keys !== undefined}<ShareBar value={keys} total={knownKeyCount} />{/if}</td>
              </tr>
            {/each}
          </tbody>
        </table>
      </ScrollRegion>
    </section>
    <section class="card" aria-labelledby="top-slots">
      <h2 id="top-slots">{metric === 'cpu' ? 'Busiest' : 'Largest'} slots</h2>
      <DataView data={query.data}>
        {#if topSlots.length}
          <ScrollRegion label="Table of slots">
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
                    <td><a href={route.with({ slot: entry.slot })}>{entry.slot}</a></td>
                    <td>{ownerName(entry.slot)}</td>
                    <td class="number">{formatCount(entry.keys)}</td>
                    {#if hasSlotStats}
                      <td class="number">{formatOrUnknown(entry.bytes, formatBytes)}</td>
                      <td class="number">{formatOrUnknown(entry.cpu, formatMicros)}</td>
                    {/if}
                  </tr>
                {/each}
              </tbody>
            </table>
          </ScrollRegion>
        {:else if query.data.state === 'current'}<p class="muted">All slots are {metric === 'cpu' ? 'idle' : 'empty'}.</p>{/if}
      </DataView>
    </section>
  </div>
</div>

<style>
  .columns { display: grid; gap: 16px; grid-template-columns: minmax(0, 1.15fr) minmax(0, 1fr); align-items: start; }
  .card { display: grid; gap: 10px; grid-template-columns: minmax(0, 1fr); }
  .scale { display: flex; gap: 6px; align-items: center; }
  .scale i { width: 90px; height: 9px; border-radius: 2px; background: linear-gradient(to right, var(--sunken), var(--accent)); }
  .share { width: 40%; }
  td { padding-block: 5px; }
  @media (max-width: 1000px) { .columns { grid-template-columns: minmax(0, 1fr); } }
</style>
