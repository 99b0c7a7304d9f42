<!-- One key: its TTL, a page of its value, and the actions that change them. -->
<script lang="ts">
  import { asText, escapeBytes, formatValue, type Bytes } from '../lib/bytes'
  import { cluster } from '../lib/cluster.svelte'
  import { DATA_TYPES, VALUE_BYTES_MAX, type DataType, type Row } from '../lib/data-types'
  import { formatBytes, formatCount, formatDuration } from '../lib/format'
  import type { ListedKey } from '../lib/key-search.svelte'
  import { call, runOnKey, type Key } from '../lib/keyspace'
  import { Query } from '../lib/query.svelte'
  import { text, type Reply } from '../lib/reply'
  import ChangeDialog, { type Change } from './ChangeDialog.svelte'
  import EmptyState from './EmptyState.svelte'
  import Icon from './Icon.svelte'
  import Pager from './Pager.svelte'
  import ScrollRegion from './ScrollRegion.svelte'

  const props: { key: Key; onload: (key: ListedKey) => void } = $props()
  // Read once, so that a pending change cannot apply to a key that is selected later.
  // svelte-ignore state_referenced_locally
  const { key, onload } = props

  const PREVIEW_BYTES = 200
  const CONFLICT = 'This value has changed or expired since it was displayed, so nothing was written.'
  const MISSING = 'This key no longer exists.'

  /** The cursors of the pages up to the requested one. */
  let cursors = $state.raw(['0'])
  let pageSize = $state(50)
  let change = $state.raw<Change | null>(null)

  const query = new Query(async () => {
    const requested = cursors
    const [type, ttlMs] = await Promise.all([call(key, 'TYPE').then(text), call(key, 'PTTL').then(Number)])
    onload({ ...key, type, ttlMs })
    const dataType = DATA_TYPES[type]
    if (!dataType) return undefined
    const length = Number(await runOnKey(key, [dataType.lengthCommand, key.name].flat()))
    return { type, ttlMs, dataType, length, cursors: requested, ...(await dataType.read(key, requested.at(-1)!, pageSize, length)) }
  })
  const view = $derived(query.errorMessage ? null : query.value)

  const preview = (bytes: Bytes) => escapeBytes(bytes.slice(0, PREVIEW_BYTES)) + (bytes.length > PREVIEW_BYTES ? '…' : '')
  const name = preview(key.name)

  function showPage(page: number) {
    cursors = page < cursors.length ? cursors.slice(0, page + 1) : [...cursors, view!.next!]
    query.refresh()
  }

  async function ensure(result: Promise<Reply>, message: string) {
    if (!(await result)) throw new Error((await call(key, 'EXISTS')) ? message : MISSING)
  }

  const deleteKey = (): Change => ({
    title: 'Delete this key?',
    subject: name,
    note: `The key is deleted from database ${key.db}. This cannot be undone.`,
    inputs: [],
    apply: () => call(key, 'UNLINK'),
  })

  const editTtl = (ttlMs: number): Change => ({
    title: 'Edit TTL',
    subject: name,
    note: 'Leave the field empty for a key that never expires.',
    inputs: [['Seconds', ttlMs < 0 ? '' : String(Math.ceil(ttlMs / 1000))]],
    async apply([seconds]) {
      // PERSIST also returns 0 for a key without a TTL.
      if (!seconds) return (await call(key, 'PERSIST')) || ensure(call(key, 'EXISTS'), MISSING)
      // EXPIRE would delete the key without confirmation.
      if (!/^[1-9]\d*$/.test(seconds)) throw new Error('The TTL must be a positive integer.')
      return ensure(call(key, 'EXPIRE', seconds), MISSING)
    },
  })

  const editRow = ({ columns, update }: DataType, row: Row, subject: string): Change => ({
    title: `Edit ${columns[1]!.toLowerCase()}`,
    subject,
    inputs: [[columns[1]!, row.value!]],
    apply: ([value]) => ensure(update!(key, row, value!), CONFLICT),
  })

  const deleteRow = ({ unit, remove }: DataType, row: Row, subject: string): Change => ({
    title: `Delete this ${unit[0]}?`,
    subject,
    note: 'This cannot be undone.',
    inputs: [],
    apply: () => ensure(remove!(key, row), CONFLICT),
  })

  const addRow = ({ unit, add }: DataType): Change => ({
    title: `Add ${unit[0]}`,
    subject: name,
    inputs: add!.inputs.map((label) => [label, '']),
    async apply(values) {
      // The command would recreate an expired key, without its TTL.
      await ensure(call(key, 'EXISTS'), MISSING)
      await ensure(add!.run(key, values), `This ${unit[0]} already exists.`)
    },
  })
</script>

{#snippet binaryBadge(bytes: Bytes)}
  {#if asText(bytes.slice(0, VALUE_BYTES_MAX)) === null}<span class="badge">binary</span>{/if}
{/snippet}

{#snippet cell(bytes: Bytes)}
  {@render binaryBadge(bytes)}
  {#if bytes.length <= PREVIEW_BYTES}<span class="text">{formatValue(bytes)}</span>
  {:else}
    <details>
      <summary>{preview(bytes)} <span class="muted">{formatBytes(bytes.length)}</span></summary>
      <pre class="text">{formatValue(bytes.slice(0, VALUE_BYTES_MAX))}</pre>
      {#if bytes.length > VALUE_BYTES_MAX}<p class="warn">Truncated to {formatBytes(VALUE_BYTES_MAX)}, and read-only.</p>{/if}
    </details>
  {/if}
{/snippet}

<header>
  <h2 class="mono">{name || '""'}</h2>
  {#if view}
    <p class="row muted small facts">
      <span class="badge">{view.type}</span>
      {#if view.type === 'string'}{@render binaryBadge(view.rows[0]!.value!)}{/if}
      <span>{formatCount(view.length)} {view.dataType.unit[view.length === 1 ? 0 : 1]}</span>
      <span>{view.ttlMs < 0 ? 'Never expires' : `Expires in ${formatDuration(view.ttlMs / 1000)}`}</span>
      <span>Shard {cluster.shardLetter(key.shard)}</span>
    </p>
  {/if}
  <div class="row">
    {#if view}
      {#if view.dataType.add}<button onclick={() => (change = addRow(view.dataType))}>Add {view.dataType.unit[0]}</button>
      {:else if view.type === 'string'}<button disabled={view.length > view.rows[0]!.value!.length} onclick={() => (change = editRow(view.dataType, view.rows[0]!, name))}>Edit value</button>{/if}
      <button onclick={() => (change = editTtl(view.ttlMs))}>Edit TTL</button>
    {/if}
    <button onclick={() => showPage(0)}>Reload</button>
    {#if query.value !== undefined}<button class="error" onclick={() => (change = deleteKey())}>Delete key</button>{/if}
  </div>
</header>

{#key view?.cursors}
  <ScrollRegion label="Contents">
    {#if !view}<EmptyState {query} text={MISSING} />
    {:else if view.type === 'string'}<pre class="text">{formatValue(view.rows[0]!.value!)}</pre>
    {:else}
      {const dataType = $derived(view.dataType)}
      <table>
        <thead><tr>{#each dataType.columns as column (column)}<th>{column}</th>{/each}<th><span class="sr-only">Actions</span></th></tr></thead>
        <tbody>
          {#each view.rows as row (row.id)}
            {const id = $derived(preview(row.id))}
            <tr>
              <td class="mono id">{@render cell(row.id)}</td>
              {#if row.fields}
                <td class="mono">{#each row.fields as [field, value]}<div><span class="muted">{preview(field)}</span> {@render cell(value)}</div>{/each}</td>
              {:else if row.value !== undefined}<td class="mono">{@render cell(row.value)}</td>
              {:else if dataType.update}<td class="muted">Too large to display</td>{/if}
              <td class="number actions">
                {#if dataType.update && row.value !== undefined}
                  <button class="plain" title="Edit" aria-label="Edit {id}" disabled={row.value!.length > VALUE_BYTES_MAX} onclick={() => (change = editRow(dataType, row, `${name} › ${id}`))}><Icon name="edit" /></button>
                {/if}
                {#if dataType.remove}
                  <button class="plain" title="Delete" aria-label="Delete {id}" onclick={() => (change = deleteRow(dataType, row, `${name} › ${id}`))}><Icon name="delete" /></button>
                {/if}
              </td>
            </tr>
          {/each}
        </tbody>
      </table>
    {/if}
  </ScrollRegion>
{/key}

<footer class="row between">
  {#if view?.type === 'string'}
    {#if view.length > VALUE_BYTES_MAX}<p class="muted small">Values over {formatBytes(VALUE_BYTES_MAX)} are read-only.</p>{/if}
  {:else if view || query.errorMessage}
    <label class="row muted small">
      Rows per page
      <select bind:value={() => pageSize, (size) => ((pageSize = size), showPage(0))}>{#each [1, 10, 50, 200] as size (size)}<option value={size}>{size}</option>{/each}</select>
    </label>
  {/if}
  {#if view}<Pager page={view.cursors.length - 1} hasNext={view.next !== null} isBusy={view.cursors !== cursors} show={showPage} />{/if}
</footer>

{#if change}<ChangeDialog {change} reload={query.refresh} close={() => ((change = null), query.refresh())} />{/if}

<style>
  header { display: grid; gap: 10px; }
  h2 { font-size: 15px; overflow-wrap: anywhere; }
  .facts { gap: 4px 14px; }
  button.error { margin-left: auto; }
  .text { white-space: pre-wrap; overflow-wrap: anywhere; }
  pre { margin: 0; padding: 12px; border-radius: 6px; background: var(--sunken); }
  summary { cursor: pointer; }
  .id { width: 32%; }
  .id:nth-last-child(2) { width: auto; }
  .actions { width: 1%; padding-block: 3px 0; }
  .actions button { min-height: 26px; padding: 4px; color: var(--muted); }
</style>
