<!-- A form for queries to an index, and their results. -->
<script lang="ts">
  import { asText, encodeUtf8, escapeBytes, type Bytes } from '../lib/bytes'
  import { formatBytes, pluralize } from '../lib/format'
  import { RESULTS_PER_PAGE, search, type Index } from '../lib/indexes'
  import { Query } from '../lib/query.svelte'
  import { route } from '../lib/route.svelte'
  import DataView from './DataView.svelte'
  import KeyLink from './KeyLink.svelte'
  import Pager from './Pager.svelte'
  import ScrollRegion from './ScrollRegion.svelte'
  import SearchForm from './SearchForm.svelte'

  const { index }: { index: Index } = $props()

  const PREVIEW_CHARACTERS = 200

  const query = $derived(route.get('query'))
  // Another query starts at its first page.
  let position = $derived({ query, page: 0 })

  const results = new Query(() => search(index, encodeUtf8(query || '*'), position.page), 0, () => JSON.stringify(position))

  function submit(text: string): void {
    if (text.trim() === query) results.refresh()
    else route.set({ query: text.trim() })
  }

  function preview(value: Bytes): string {
    const text = asText(value)
    if (text === null) return `binary, ${formatBytes(value.length)}`
    return text.length > PREVIEW_CHARACTERS ? `${text.slice(0, PREVIEW_CHARACTERS)}…` : text
  }
</script>

<SearchForm label="Query" placeholder="Query in dialect 2, such as @price:[0 100]" action="Search" value={query} {submit} />
<DataView data={results.data}>
  {#snippet children({ total, documents })}
    <p class="muted small" role="status">{pluralize(total, 'document')} found</p>
    {#if documents.length}
      <ScrollRegion label="Results">
        <table>
          <thead><tr><th>Key</th><th>Content</th><th class="number">Score</th></tr></thead>
          <tbody>
            {#each documents as { key, score, content } (key)}
              <tr>
                <td class="mono key"><KeyLink db={index.db} name={key} /></td>
                <td class="content">
                  {#each content as [name, value] (name)}<p class="mono"><span class="muted">{escapeBytes(name)}</span> {preview(value)}</p>{/each}
                </td>
                <td class="number">{Number(score.toPrecision(3))}</td>
              </tr>
            {/each}
          </tbody>
        </table>
      </ScrollRegion>
    {/if}
  {/snippet}
</DataView>
<Pager
  page={position.page}
  hasNext={(results.value?.total ?? 0) > (position.page + 1) * RESULTS_PER_PAGE}
  isBusy={results.data.state === 'loading'}
  show={(page) => (position = { query, page })}
/>

<style>
  p { overflow-wrap: anywhere; }
  .key { width: 25%; min-width: 100px; }
  .content { min-width: 200px; }
</style>
