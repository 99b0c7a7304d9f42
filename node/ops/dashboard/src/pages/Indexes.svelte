<!-- The search indexes of all databases. There can be thousands, so only those on the screen are polled. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { escapeBytes, escapeName, unescapeBytes } from '../lib/bytes'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatCount } from '../lib/format'
  import { fetchIndexes, fetchInfos, type Index } from '../lib/indexes'
  import { Query } from '../lib/query.svelte'
  import { route } from '../lib/route.svelte'
  import DataView from '../components/DataView.svelte'
  import ErrorMessage from '../components/ErrorMessage.svelte'
  import IndexTotals from '../components/IndexTotals.svelte'
  import IndexView from '../components/IndexView.svelte'
  import Pager from '../components/Pager.svelte'
  import ScrollRegion from '../components/ScrollRegion.svelte'

  const INDEXES_PER_PAGE = 10

  let filter = $state('')
  let requestedPage = $state(0)
  let detail = $state<HTMLElement>()

  const indexes = new Query(fetchIndexes, 30_000)
  const matches = $derived.by(() => {
    const part = unescapeBytes(filter.trim())
    return (indexes.value ?? []).filter(({ name, aliases, prefixes }) => [name, ...aliases, ...prefixes].some((text) => text.includes(part)))
  })
  const lastPage = $derived(Math.max(0, Math.ceil(matches.length / INDEXES_PER_PAGE) - 1))
  const page = $derived(Math.min(requestedPage, lastPage))
  const rows = $derived(matches.slice(page * INDEXES_PER_PAGE, (page + 1) * INDEXES_PER_PAGE))
  const infos = new Query(() => fetchInfos(rows), 3000, () => JSON.stringify(rows.map(({ id }) => id)))

  const isSelected = ({ db, name }: Index): boolean => db === Number(route.get('db')) && escapeName(name) === route.get('index')
  const selected = $derived(indexes.value?.find(isSelected))
  const selectedId = $derived(selected?.id)
  /** Includes the indexes that the user may not read, so it only tells when to reload the list. */
  const clusterCount = $derived(cluster.status ? cluster.info(cluster.status.local_node, 'search_number_of_indexes') : undefined)

  $effect(() => {
    if (clusterCount !== undefined) untrack(indexes.refresh)
  })
  $effect(() => {
    if (selectedId) detail?.scrollIntoView({ block: 'nearest' })
  })
</script>

{#snippet statistics(id: string)}
  {const info = $derived(infos.data.state === 'current' ? infos.data.value.get(id) : undefined)}
  {#if info === undefined}<td colspan="4" class="muted">{'error' in infos.data ? 'Unknown' : 'Loading…'}</td>
  {:else if typeof info === 'string'}<td colspan="4"><ErrorMessage text={info} /></td>
  {:else}
    {#if info.state === 'ready'}<td>Ready</td>
    {:else if info.state === 'building'}<td class="warn">Building, {Math.floor(info.progress * 100)}%</td>
    {:else}<td class="error">Out of memory</td>{/if}
    <td class="number">{formatCount(info.documents)}</td>
    <td class={['number', info.failures.count ? 'warn' : 'muted']}>{formatCount(info.failures.count)}</td>
    <td class="number">{formatBytes(info.bytes)}</td>
  {/if}
{/snippet}

<div class="stack">
  <div class="row between">
    <h1>Search indexes</h1>
    <input type="search" bind:value={filter} oninput={() => (requestedPage = 0)} spellcheck="false" placeholder="Name, alias, prefix" aria-label="Filter" />
  </div>
  {#if indexes.value && cluster.status}<IndexTotals count={indexes.value.length} />{/if}
  <section class="card stack" aria-label="Indexes">
    <DataView data={indexes.data}>
      {#if rows.length}
        {#if 'error' in infos.data}<ErrorMessage text={infos.data.error} />{/if}
        <ScrollRegion label="List of indexes">
          <table>
            <thead>
              <tr>
                <th>Index</th><th>Database</th><th>Keys</th><th>State</th>
                <th class="number">Documents</th><th class="number">Failures</th><th class="number">Memory</th>
              </tr>
            </thead>
            <tbody>
              {#each rows as { id, db, name, keyType, prefixes } (id)}
                <tr>
                  <td><a class="mono" aria-current={id === selectedId} href={route.with({ db: db || undefined, index: escapeName(name), query: undefined })}>{escapeName(name)}</a></td>
                  <td>{db}</td>
                  <td class="keys"><span class="badge">{keyType}</span> <span class="mono">{prefixes.map((prefix) => `${escapeBytes(prefix)}*`).join(' ')}</span></td>
                  {@render statistics(id)}
                </tr>
              {/each}
            </tbody>
          </table>
        </ScrollRegion>
        <Pager {page} hasNext={page < lastPage} show={(page) => (requestedPage = page)} />
      {:else}<p class="muted">{filter ? 'No matching indexes.' : 'There are no search indexes that you may read. FT.CREATE adds one.'}</p>{/if}
      {#if route.get('index') && !selected}<p class="warn">The index <code>{route.get('index')}</code> does not exist, or you may not read it.</p>{/if}
    </DataView>
  </section>
  {#if selected}
    <section class="card stack" aria-label="Selected index" bind:this={detail}>
      {#key selectedId}<IndexView index={selected} />{/key}
    </section>
  {/if}
</div>

<style>
  input { width: min(300px, 100%); }
  td { padding-block: 4px; vertical-align: middle; white-space: nowrap; }
  a { display: block; width: fit-content; padding: 4px 8px; border-radius: 6px; outline-offset: -2px; }
  a[aria-current='true'] { background: var(--accent-soft); }
  th:first-child { padding-left: 8px; }
  a, .keys { max-width: 300px; overflow: hidden; text-overflow: ellipsis; }
  code { overflow-wrap: anywhere; }
</style>
