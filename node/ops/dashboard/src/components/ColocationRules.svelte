<!-- The colocation rules, and the shards that store their keys. -->
<script lang="ts">
  import { runOne } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { Query } from '../lib/query.svelte'
  import { fields, text } from '../lib/reply'
  import EmptyState from './EmptyState.svelte'

  const query = new Query(async () => {
    const record = text(fields(await runOne(['CLUSTER', 'COLOCATION'])).rules)
    return [...record.matchAll(/^(?:rule (\d+)|pending) (db|prefix) (.+)$/gm)]
  }, 10_000)
</script>

{#if query.value?.length}
  <table>
    <thead><tr><th>Keys</th><th class="number">Slot</th><th class="number">Shard</th></tr></thead>
    <tbody>
      {#each query.value as [line, slot, kind, value] (line)}
        <tr>
          <td>{#if kind === 'db'}Database {value}{:else}Prefix <code>{value}</code>{/if}</td>
          {#if slot}<td class="number">{slot}</td><td class="number">{cluster.shardLetter(cluster.slotOwner(Number(slot)))}</td>
          {:else}<td class="number warn" colspan="2">Change in progress</td>{/if}
        </tr>
      {/each}
    </tbody>
  </table>
{:else}<EmptyState {query} text="No rules. Every key is stored in its hash slot." />{/if}

<style>
  code { overflow-wrap: anywhere; }
</style>
