<!-- A JSON document as a tree, from its root or from another path. -->
<script lang="ts">
  import { encodeUtf8 } from '../lib/bytes'
  import { readValue } from '../lib/json-document'
  import type { KeyEditor } from '../lib/key-editor.svelte'
  import DataView from './DataView.svelte'
  import JsonNode from './JsonNode.svelte'
  import ScrollRegion from './ScrollRegion.svelte'
  import SearchForm from './SearchForm.svelte'

  const { editor }: { editor: KeyEditor } = $props()

  let path = $state('$')

  // svelte-ignore state_referenced_locally
  const top = editor.query(() => readValue(editor.key, encodeUtf8(path)), () => path)
</script>

<SearchForm label="Path" placeholder="Path, such as $.items[1000]" action="Go" value="" submit={(text) => (path = text.trim() || '$')} />
<ScrollRegion label="Contents">
  <DataView data={top.data}>
    {#snippet children(value)}<ul><JsonNode {editor} {value} isTop /></ul>{/snippet}
  </DataView>
</ScrollRegion>
