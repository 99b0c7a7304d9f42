<!-- One key: its type, size and TTL, its value, and the actions that change them. -->
<script lang="ts">
  import { preview } from '../lib/bytes'
  import { DATA_TYPES, JSON_TYPE } from '../lib/data-types'
  import { formatCount, formatDuration } from '../lib/format'
  import { addRow, deleteKey, editTtl } from '../lib/key-changes'
  import { KeyEditor } from '../lib/key-editor.svelte'
  import { fetchFacts, runCommand, type Key, type KeyFacts } from '../lib/keyspace'
  import ChangeDialog from './ChangeDialog.svelte'
  import DataView from './DataView.svelte'
  import JsonTree from './JsonTree.svelte'
  import KeyContents from './KeyContents.svelte'

  const props: { key: Key; onload: (key: Key, facts: KeyFacts) => void } = $props()
  // Read once, so that a pending change cannot apply to a key that is selected later.
  // svelte-ignore state_referenced_locally
  const { key, onload } = props

  const editor = new KeyEditor(key)
  const summary = editor.query(async () => {
    const [{ type, ttlMs, error } = {}] = await fetchFacts(key.db, [key.name])
    if (type === undefined || ttlMs === undefined) throw new Error(error)
    onload(key, { type, ttlMs })
    const dataType = DATA_TYPES[type]
    const length = dataType && Number(await runCommand(key.db, [dataType.lengthCommand, key.name].flat()))
    return { type, ttlMs, dataType, length }
  })
</script>

<header>
  <h2 class="mono">{preview(key.name)}</h2>
  <button onclick={editor.reload}>Reload</button>
</header>
<DataView data={summary.data}>
  {#snippet children({ type, ttlMs, dataType, length })}
    {#if type === 'none'}<p class="muted">This key does not exist in database {key.db}.</p>
    {:else}
      <p class="row muted small facts">
        <span class="badge">{type}</span>
        {#if dataType && length !== undefined}<span>{formatCount(length)} {dataType.unit[length === 1 ? 0 : 1]}</span>{/if}
        <span>{ttlMs < 0 ? 'Never expires' : `Expires in ${formatDuration(ttlMs / 1000)}`}</span>
      </p>
      <div class="row">
        {#if dataType?.add}<button onclick={() => editor.open(addRow(key, dataType))}>Add {dataType.unit[0]}</button>{/if}
        <button onclick={() => editor.open(editTtl(key, ttlMs))}>Edit TTL</button>
        <button class="error" onclick={() => editor.open(deleteKey(key))}>Delete key</button>
      </div>
      {#if type === JSON_TYPE}<JsonTree {editor} />
      {:else if dataType}{#key type}<KeyContents {editor} {dataType} />{/key}
      {:else}<p class="muted">The dashboard cannot display values of this type.</p>{/if}
    {/if}
  {/snippet}
</DataView>

{#if editor.change}<ChangeDialog change={editor.change} reload={editor.reload} close={editor.close} />{/if}

<style>
  header { display: flex; gap: 8px; align-items: center; justify-content: space-between; }
  h2 { font-size: 15px; overflow-wrap: anywhere; }
  .facts { gap: 4px 14px; margin-top: -8px; }
  button.error { margin-left: auto; }
</style>
