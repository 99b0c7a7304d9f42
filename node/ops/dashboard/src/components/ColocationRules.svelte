<!-- The colocation rules, and the shards that store their keys. -->
<script lang="ts">
  import { call } from '../lib/api'
  import type { Status } from '../lib/api-types'
  import { shardLetter } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { fields, text } from '../lib/reply'
  import DataView from './DataView.svelte'

  const { status }: { status: Status } = $props()

  const query = new Query(async () => {
    const record = text(fields(await call(['CLUSTER', 'COLOCATION'], status.local_node)).rules)
    return [...record.matchAll(/^(?:rule (\d+)|pending) (db|prefix) (.+)$/gm)]
  }, 10_000)

  function owner(slot: number): string {
    const index = status.shards.findIndex(({ slots }) => slots.some(([first, last]) => first <= slot && slot <= last))
    return index < 0 ? 'none' : shardLetter(index)
  }
</script>

<DataView data={query.data}>
  {#snippet children(rules)}
    {#if rules.length}
      <table>
        <thead><tr><th>Keys</th><th class="number">Slot</th><th class="number">Shard</th></tr></thead>
        <tbody>
          {#each rules as [line, slot, kind, value] (line)}
            <tr>
              <td>{#if kind === 'db'}Database {value}{:else}Prefix <code>{value}</code>{/if}</td>
              {#if slot}<td class="number">{slot}</td><td class="number">{owner(Number(slot))}</td>
              {:else}<td class="number warn" colspan="2">Change in progress</td>{/if}
            </tr>
          {/each}
        </tbody>
      </table>
    {:else}<p class="muted">No rules. Every key is stored in its hash slot.</p>{/if}
  {/snippet}
</DataView>

<style>
  code { overflow-wrap: anywhere; }
</style>
