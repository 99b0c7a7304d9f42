<!-- Elements of a collection, with buttons to edit and delete each. -->
<script lang="ts">
  import { asText, formatValue, preview, PREVIEW_BYTES, type Bytes } from '../lib/bytes'
  import { VALUE_BYTES_MAX, type DataType, type Row } from '../lib/data-types'
  import { formatBytes } from '../lib/format'
  import { deleteRow, editRow } from '../lib/key-changes'
  import type { KeyEditor } from '../lib/key-editor.svelte'
  import Icon from './Icon.svelte'

  const { editor, dataType, rows }: { editor: KeyEditor; dataType: DataType; rows: Row[] } = $props()
</script>

{#snippet cell(bytes: Bytes)}
  {#if asText(bytes.slice(0, VALUE_BYTES_MAX)) === null}<span class="badge">binary</span>{/if}
  {#if bytes.length <= PREVIEW_BYTES}<span class="text">{formatValue(bytes)}</span>
  {:else}
    <details>
      <summary>{preview(bytes)} <span class="muted">{formatBytes(bytes.length)}</span></summary>
      <pre class="text">{formatValue(bytes.slice(0, VALUE_BYTES_MAX))}</pre>
      {#if bytes.length > VALUE_BYTES_MAX}<p class="warn">Truncated to {formatBytes(VALUE_BYTES_MAX)}, and read-only.</p>{/if}
    </details>
  {/if}
{/snippet}

<table>
  <thead><tr>{#each dataType.columns as column (column)}<th>{column}</th>{/each}<th><span class="sr-only">Actions</span></th></tr></thead>
  <tbody>
    {#each rows as row (row.id)}
      <tr>
        <td class="mono id">{@render cell(row.id)}</td>
        {#if row.fields}
          <td class="mono">{#each row.fields as [field, value], index (index)}<div><span class="muted">{preview(field)}</span> {@render cell(value)}</div>{/each}</td>
        {:else if row.value !== undefined}<td class="mono">{@render cell(row.value)}</td>{/if}
        <td class="number actions">
          {#if dataType.update}
            <button class="plain" title="Edit" aria-label="Edit {preview(row.id)}" disabled={row.value!.length > VALUE_BYTES_MAX} onclick={() => editor.open(editRow(editor.key, dataType, row))}>
              <Icon name="edit" />
            </button>
          {/if}
          {#if dataType.remove}
            <button class="plain" title="Delete" aria-label="Delete {preview(row.id)}" onclick={() => editor.open(deleteRow(editor.key, dataType, row))}><Icon name="delete" /></button>
          {/if}
        </td>
      </tr>
    {/each}
  </tbody>
</table>

<style>
  .text { white-space: pre-wrap; overflow-wrap: anywhere; }
  pre { margin: 0; padding: 12px; border-radius: 6px; background: var(--sunken); }
  summary { cursor: pointer; }
  .id { width: 32%; }
  .id:nth-last-child(2) { width: auto; }
  .actions { width: 1%; padding-block: 3px 0; }
  button { min-height: 26px; padding: 4px; color: var(--muted); }
</style>
