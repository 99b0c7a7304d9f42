<!-- The key browser: searches all shards, and shows the selected key. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { escapeBytes } from '../lib/bytes'
  import { cluster } from '../lib/cluster.svelte'
  import { DATA_TYPES } from '../lib/data-types'
  import { formatCompact, formatDuration, pluralize } from '../lib/format'
  import { KEYS_PER_PAGE, KeySearch } from '../lib/key-search.svelte'
  import type { Key } from '../lib/keyspace'
  import KeyView from '../components/KeyView.svelte'
  import Pager from '../components/Pager.svelte'
  import ScrollRegion from '../components/ScrollRegion.svelte'

  let [db, pattern, type] = $state(['0', '', ''])
  let search = $state.raw(new KeySearch('0', '', ''))
  let selected = $state.raw<Key | null>(null)
  let detail: HTMLElement

  /** Key counts by database. Empty databases are omitted, except for 0 and the selected one. */
  const databases = $derived.by(() => {
    const counts: Record<string, number> = { 0: 0, [db]: 0 }
    for (const [name, value] of cluster.leaders().flatMap(({ id }) => Object.entries(cluster.status!.info[id] ?? {}))) {
      const [, number, keys] = /^db(\d+):keys=(\d+)/.exec(`${name}:${value}`) ?? []
      if (number) counts[number] = (counts[number] ?? 0) + Number(keys)
    }
    return counts
  })
  const hasNext = $derived(search.foundCount > (search.page + 1) * KEYS_PER_PAGE)

  $effect(() => {
    untrack(() => search.show())
    return search.stop
  })

  function restart(event: Event) {
    event.preventDefault()
    ;[search, selected] = [new KeySearch(db, pattern, type), null]
  }

  function select(key: Key) {
    selected = key
    detail.scrollIntoView({ block: 'nearest' })
  }
</script>

<div class="stack">
  <h1>Keys</h1>
  <form class="row" role="search" onsubmit={restart}>
    <select bind:value={db} onchange={restart} aria-label="Database">
      {#each Object.entries(databases) as [number, keys] (number)}<option value={number}>Database {number} ({pluralize(keys, 'key')})</option>{/each}
    </select>
    <select bind:value={type} onchange={restart} aria-label="Type">
      <option value="">All types</option>
      {#each Object.keys(DATA_TYPES) as name (name)}<option>{name}</option>{/each}
    </select>
    <input class="mono" type="search" bind:value={pattern} spellcheck="false" placeholder="Pattern, such as user:*" aria-label="Pattern" />
    <button class="primary">Search</button>
  </form>
  {#each Object.entries(search.errors) as [shard, message] (shard)}
    <p class="error" role="alert">The results lack shard {cluster.shardLetter(shard)}. {message}</p>
  {/each}
  <div class="panes">
    <section class="card" aria-label="Search results">
      <div class="row between">
        <p class="muted small" role="status">
          {#if search.isBusy}Searching: {pluralize(search.foundCount, 'key')} among about {formatCompact(search.scannedCount)}
          {:else}{pluralize(search.foundCount, 'key')} found{search.isComplete ? '' : ' so far'}{/if}
        </p>
        {#if search.isBusy}<button class="link" onclick={search.stop}>Stop</button>
        {:else if !search.isComplete && !hasNext}<button class="link" onclick={() => search.show()}>Continue</button>{/if}
      </div>
      {#key search.page}
        <ScrollRegion label="Keys">
          <ul>
            {#each search.rows as key (key.name)}
              <li>
                <button class="plain" aria-current={key.name === selected?.name} onclick={() => select(key)}>
                  <span class="badge">{key.type === 'none' ? 'deleted' : key.type || '?'}</span>
                  <span class={['mono name', { deleted: key.type === 'none' }]}>{escapeBytes(key.name) || '""'}</span>
                  {#if key.ttlMs >= 0}<span class="muted small" title="TTL">{formatDuration(key.ttlMs / 1000)}</span>{/if}
                </button>
              </li>
            {/each}
          </ul>
        </ScrollRegion>
      {/key}
      <Pager page={search.page} {hasNext} isBusy={search.isBusy} show={(page) => search.show(page)} />
    </section>
    <section class="card" aria-label="Selected key" bind:this={detail}>
      {#if selected}{#key selected}<KeyView key={selected} onload={(key) => search.update(key)} />{/key}
      {:else}<p class="muted placeholder">Select a key to view or edit it.</p>{/if}
    </section>
  </div>
</div>

<style>
  input { flex: 1 1 200px; }
  .panes { display: grid; gap: 16px; grid-template-columns: minmax(0, 2fr) minmax(0, 3fr); }
  section { display: grid; gap: 12px; grid-template: auto minmax(0, 1fr) auto / minmax(0, 1fr); height: max(420px, 100vh - 152px); }
  li button { display: flex; gap: 10px; width: 100%; padding: 4px 8px; font-weight: 400; outline-offset: -2px; }
  li button[aria-current='true'] { background: var(--accent-soft); }
  .badge { flex: 0 0 62px; }
  .name { flex: 1; text-align: left; white-space: pre; overflow: hidden; text-overflow: ellipsis; }
  .deleted { color: var(--muted); text-decoration: line-through; }
  .link { min-height: 0; padding: 0; border: 0; font-size: 12.5px; color: var(--accent); }
  .placeholder { grid-row: 2; place-self: center; }
  @media (max-width: 1000px) {
    .panes { grid-template-columns: minmax(0, 1fr); }
    section:first-child { height: auto; max-height: 60vh; }
  }
</style>
