<!-- The value of a string or the elements of a collection, in pages. -->
<script lang="ts">
  import { asText, formatValue, preview } from '../lib/bytes'
  import { DATA_TYPES, VALUE_BYTES_MAX, type DataType } from '../lib/data-types'
  import { formatBytes } from '../lib/format'
  import { editRow } from '../lib/key-changes'
  import type { KeyEditor } from '../lib/key-editor.svelte'
  import { parsePattern } from '../lib/pattern'
  import DataView from './DataView.svelte'
  import ElementTable from './ElementTable.svelte'
  import Pager from './Pager.svelte'
  import ScrollRegion from './ScrollRegion.svelte'
  import SearchForm from './SearchForm.svelte'

  const PAGE_SIZES = [1, 10, 50, 200]

  const { editor, dataType }: { editor: KeyEditor; dataType: DataType } = $props()

  /** `cursors` are those of the pages up to the requested one. */
  let request = $state.raw({ pattern: '', pageSize: 50, cursors: ['0'] })

  // svelte-ignore state_referenced_locally
  const contents = editor.query(
    () => {
      const { pattern, pageSize, cursors } = request
      const cursor = cursors.at(-1)!
      return pattern ? dataType.search!(editor.key, cursor, pageSize, parsePattern(pattern)) : dataType.read!(editor.key, cursor, pageSize)
    },
    () => JSON.stringify(request),
  )
  const page = $derived(request.cursors.length - 1)
  const next = $derived(contents.value?.next ?? null)
  const isString = $derived(dataType === DATA_TYPES.string)

  function restart(changes: Partial<typeof request>): void {
    request = { ...request, ...changes, cursors: ['0'] }
  }

  function showPage(requested: number): void {
    const cursors = requested > page ? [...request.cursors, next!] : request.cursors.slice(0, requested + 1)
    request = { ...request, cursors }
  }
</script>

{#if dataType.search}
  <SearchForm label="Find {dataType.unit[1]}" placeholder="Name or pattern of a {dataType.unit[0]}" action="Find" value="" submit={(pattern) => restart({ pattern })} />
{/if}
<ScrollRegion label="Contents">
  <DataView data={contents.data}>
    {#snippet children({ rows })}
      {#if isString}
        {#if asText(rows[0]!.value!) === null}<span class="badge">binary</span>{/if}
        <pre>{formatValue(rows[0]!.value!)}</pre>
      {:else if rows.length}<ElementTable {editor} {dataType} {rows} />
      {:else if next !== null}<p class="warn">Nothing has matched so far. The next page continues the search.</p>
      {:else}<p class="muted">No {page ? 'more ' : ''}{request.pattern ? 'matching ' : ''}{dataType.unit[1]}.</p>{/if}
    {/snippet}
  </DataView>
</ScrollRegion>
<footer class="row between">
  {#if !isString}
    <label class="row muted small">
      Rows per page
      <select bind:value={() => request.pageSize, (pageSize) => restart({ pageSize })}>
        {#each PAGE_SIZES as size (size)}<option value={size}>{size}</option>{/each}
      </select>
    </label>
  {:else if page || next !== null}<p class="muted small">Values over {formatBytes(VALUE_BYTES_MAX)} are read-only.</p>
  {:else if contents.value}
    <button onclick={() => editor.open(editRow(editor.key, dataType, contents.value!.rows[0]!, preview(editor.key.name)))}>Edit value</button>
  {/if}
  <Pager {page} hasNext={next !== null} isBusy={contents.data.state === 'loading'} show={showPage} />
</footer>

<style>
  pre { margin: 0; padding: 12px; border-radius: 6px; background: var(--sunken); white-space: pre-wrap; overflow-wrap: anywhere; }
  .badge + pre { margin-top: 6px; }
</style>
