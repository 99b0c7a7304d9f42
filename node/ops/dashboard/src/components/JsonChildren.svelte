<!-- The elements of a JSON array or the members of an object, in pages. -->
<script lang="ts">
  import { CHILDREN_PER_PAGE, readChildren, type JsonValue } from '../lib/json-document'
  import type { KeyEditor } from '../lib/key-editor.svelte'
  import DataView from './DataView.svelte'
  import JsonNode from './JsonNode.svelte'
  import Pager from './Pager.svelte'

  const { editor, parent }: { editor: KeyEditor; parent: JsonValue } = $props()

  let page = $state(0)

  // svelte-ignore state_referenced_locally
  const values = editor.query(() => readChildren(editor.key, parent, page), () => String(page))
</script>

<Pager {page} hasNext={(page + 1) * CHILDREN_PER_PAGE < parent.length} isBusy={values.data.state === 'loading'} show={(requested) => (page = requested)} />
<DataView data={values.data}>
  {#snippet children(rows)}
    <ul>{#each rows as value (value.path)}<JsonNode {editor} {value} />{/each}</ul>
  {/snippet}
</DataView>
