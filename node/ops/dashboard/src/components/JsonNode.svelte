<!-- One value of a JSON document. It loads its children, or its whole text, when it is expanded. -->
<script lang="ts">
  import { preview } from '../lib/bytes'
  import { DATA_TYPES, JSON_TYPE } from '../lib/data-types'
  import { formatBytes, pluralize } from '../lib/format'
  import { decodeStart, type JsonValue } from '../lib/json-document'
  import { editRow } from '../lib/key-changes'
  import type { KeyEditor } from '../lib/key-editor.svelte'
  import Icon from './Icon.svelte'
  import JsonChildren from './JsonChildren.svelte'
  import JsonText from './JsonText.svelte'

  const INLINE_BYTES_MAX = 120

  const { editor, value, isTop = false }: { editor: KeyEditor; value: JsonValue; isTop?: boolean } = $props()

  // svelte-ignore state_referenced_locally
  let isExpanded = $state(isTop)

  const isExpandable = $derived(value.kind === 'scalar' ? value.bytes > INLINE_BYTES_MAX : value.length > 0)
  const size = $derived.by(() => {
    if (value.kind === 'scalar') return `string, ${formatBytes(value.bytes)}`
    return `${pluralize(value.length, value.kind === 'array' ? 'element' : 'member')}, ${formatBytes(value.bytes)}`
  })

  function edit(): void {
    editor.open(editRow(editor.key, DATA_TYPES[JSON_TYPE]!, { id: value.path, value: value.text }))
  }
</script>

<li>
  <div class="line mono">
    {#if isExpandable}
      <button class="plain name" aria-expanded={isExpanded} onclick={() => (isExpanded = !isExpanded)}>{preview(value.name)}</button>
      <span class="muted">{size}</span>
      {#if !isExpanded && value.text}<span class="muted start">{decodeStart(value.text, INLINE_BYTES_MAX)}</span>{/if}
    {:else}
      <span class="name leaf">{preview(value.name)}</span>
      <span class="text">{decodeStart(value.text ?? '', INLINE_BYTES_MAX)}</span>
    {/if}
    {#if value.text !== undefined}<button class="plain edit" title="Edit" aria-label="Edit {preview(value.path)}" onclick={edit}><Icon name="edit" /></button>{/if}
  </div>
  {#if isExpandable && isExpanded}
    <div class="nested">
      {#if value.kind === 'scalar'}<JsonText {editor} {value} />
      {:else}{#key value.kind}<JsonChildren {editor} parent={value} />{/key}{/if}
    </div>
  {/if}
</li>

<style>
  .line { display: flex; gap: 8px; align-items: center; min-height: 26px; min-width: 240px; }
  .name { flex: none; max-width: 45%; font-weight: 600; text-align: left; white-space: pre-wrap; overflow-wrap: anywhere; }
  .leaf { padding-left: 19px; }
  button { min-height: 26px; padding: 0 4px; outline-offset: -2px; }
  button.name::before { content: ''; flex: none; width: 8px; height: 8px; background: var(--muted); clip-path: polygon(15% 0, 95% 50%, 15% 100%); }
  button[aria-expanded='true']::before { rotate: 90deg; }
  .start { flex: 1 1 0; white-space: nowrap; overflow: hidden; text-overflow: ellipsis; }
  .text { white-space: pre-wrap; overflow-wrap: anywhere; }
  .edit { margin-left: auto; color: var(--muted); }
  .nested { display: grid; gap: 6px; grid-template-columns: minmax(0, 1fr); margin-left: 8px; padding-left: 8px; border-left: 1px solid var(--line); }
</style>
