<!-- One search index: its schema, its failures and a form for queries. -->
<script lang="ts">
  import { escapeBytes, escapeName, formatValue } from '../lib/bytes'
  import { formatCount, pluralize } from '../lib/format'
  import { fetchInfo, type Index } from '../lib/indexes'
  import { Query } from '../lib/query.svelte'
  import DataView from './DataView.svelte'
  import IndexSearch from './IndexSearch.svelte'
  import KeyLink from './KeyLink.svelte'
  import ScrollRegion from './ScrollRegion.svelte'

  const { index }: { index: Index } = $props()

  const info = new Query(() => fetchInfo(index), 3000)
</script>

<div>
  <h2 class="mono">{escapeName(index.name)}</h2>
  {#if index.aliases.length}<p class="muted">Aliases: <code>{index.aliases.map(escapeBytes).join(', ')}</code></p>{/if}
</div>
<DataView data={info.data}>
  {#snippet children({ filter, failures: keyFailures, schema })}
    {#if filter}<p class="muted">Filter: <code>{formatValue(filter)}</code></p>{/if}
    {#if keyFailures.count}
      <p class="warn">
        Not indexed: {pluralize(keyFailures.count, 'key')}, such as <KeyLink db={index.db} name={keyFailures.key} />. {formatValue(keyFailures.message)}
      </p>
    {/if}
    <ScrollRegion label="Schema">
      <table>
        <thead><tr><th>Field</th><th>Source</th><th>Type</th><th>Options</th><th class="number">Failures</th></tr></thead>
        <tbody>
          {#each schema as { name, source, type, options, failures } (name)}
            <tr>
              <td><code>{escapeBytes(name)}</code></td><td><code>{formatValue(source)}</code></td><td><span class="badge">{type}</span></td>
              <td class="muted options"><code>{formatValue(options)}</code></td>
              <td class={['number', failures ? 'warn' : 'muted']}>{formatCount(failures)}</td>
            </tr>
          {/each}
        </tbody>
      </table>
    </ScrollRegion>
  {/snippet}
</DataView>
<IndexSearch {index} />

<style>
  h2 { font-size: 15px; }
  h2, p { overflow-wrap: anywhere; }
  .options { min-width: 200px; }
</style>
