<!-- The text of a long JSON string, in pages. -->
<script lang="ts">
  import { VALUE_BYTES_MAX } from '../lib/data-types'
  import { readText, type JsonValue } from '../lib/json-document'
  import type { KeyEditor } from '../lib/key-editor.svelte'
  import DataView from './DataView.svelte'
  import Pager from './Pager.svelte'

  const { editor, value }: { editor: KeyEditor; value: JsonValue } = $props()

  let page = $state(0)

  // The range of a page depends on the size, so the text is loaded again when that changes.
  // svelte-ignore state_referenced_locally
  const part = editor.query(() => readText(editor.key, value, page), () => `${page} ${value.bytes}`)
</script>

<Pager {page} hasNext={(page + 1) * VALUE_BYTES_MAX < value.bytes} isBusy={part.data.state === 'loading'} show={(requested) => (page = requested)} />
<DataView data={part.data}>
  {#snippet children(text)}<pre>{text}</pre>{/snippet}
</DataView>

<style>
  pre { margin: 0; padding: 12px; border-radius: 6px; background: var(--sunken); white-space: pre-wrap; overflow-wrap: anywhere; }
</style>
