<!-- The key browser. The URL has the database, the pattern, the type and the selected key. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { unescapeName } from '../lib/bytes'
  import { DATA_TYPES } from '../lib/data-types'
  import { fetchDatabases } from '../lib/databases'
  import { pluralize } from '../lib/format'
  import { KeySearch } from '../lib/key-search.svelte'
  import { Query } from '../lib/query.svelte'
  import { route, type Parameters } from '../lib/route.svelte'
  import KeyList from '../components/KeyList.svelte'
  import KeyView from '../components/KeyView.svelte'
  import SearchForm from '../components/SearchForm.svelte'

  const db = $derived(/^\d+$/.test(route.get('db')) ? Number(route.get('db')) : 0)
  const pattern = $derived(route.get('pattern'))
  const type = $derived(route.get('type'))
  const selectedName = $derived(route.get('key') ? unescapeName(route.get('key')) : null)
  let search = $derived(new KeySearch(db, pattern, type))
  let detail: HTMLElement

  const databases = new Query(fetchDatabases)
  const databaseNumbers = $derived([...new Set([0, db, ...(databases.value ?? []).map((database) => database.db)])].sort((a, b) => a - b))
  const databasesProblem = $derived.by(() => {
    if ('error' in databases.data) return databases.data.error
    return databases.data.state === 'partial' ? databases.data.gaps.map(({ reason }) => reason).join(' ') : ''
  })

  $effect(() => {
    untrack(() => search.show())
    return search.stop
  })
  $effect(() => {
    if (selectedName !== null) detail.scrollIntoView({ block: 'nearest' })
  })

  function describeDatabase(number: number): string {
    const keyCount = databases.data.state === 'current' ? databases.data.value.find((database) => database.db === number)?.keyCount : undefined
    return `Database ${number}${keyCount === undefined ? '' : ` (${pluralize(keyCount, 'key')})`}`
  }

  const navigate = (changes: Parameters): void => route.set({ ...changes, key: undefined })

  function submit(text: string): void {
    databases.refresh()
    if (text === pattern) search = new KeySearch(db, pattern, type)
    navigate({ pattern: text })
  }
</script>

<div class="stack">
  <h1>Keys</h1>
  <SearchForm label="Pattern" placeholder="Name or pattern, such as user:*" action="Search" value={pattern} {submit}>
    {#snippet children(text)}
      <select value={db} onchange={(event) => navigate({ db: Number(event.currentTarget.value) || undefined, pattern: text })} aria-label="Database">
        {#each databaseNumbers as number (number)}<option value={number}>{describeDatabase(number)}</option>{/each}
      </select>
      <select value={type} onchange={(event) => navigate({ type: event.currentTarget.value, pattern: text })} aria-label="Type">
        <option value="">All types</option>
        {#each Object.keys(DATA_TYPES) as name (name)}<option>{name}</option>{/each}
      </select>
    {/snippet}
  </SearchForm>
  {#if databasesProblem}<p class="warn small" role="status">The list of databases is incomplete: {databasesProblem}</p>{/if}
  <div class="panes">
    <section class="card" aria-label="Search results"><KeyList {search} {selectedName} /></section>
    <section class="card" aria-label="Selected key" bind:this={detail}>
      {#if selectedName === null}<p class="muted placeholder">Select a key to view or edit it.</p>
      {:else}
        {#key `${db}:${selectedName}`}<KeyView key={{ db, name: selectedName }} onload={(key, facts) => key.db === db && search.update({ name: key.name, ...facts })} />{/key}
      {/if}
    </section>
  </div>
</div>

<style>
  .panes { display: grid; gap: 16px; grid-template-columns: minmax(0, 2fr) minmax(0, 3fr); }
  section { display: flex; flex-direction: column; gap: 12px; height: max(420px, 100vh - 152px); }
  /* The scrolling part of a pane takes the room that its header and footer leave. */
  section > :global([role='region']) { flex: 1 1 auto; min-height: 0; }
  .placeholder { margin: auto; }
  .warn { overflow-wrap: anywhere; }
  @media (max-width: 1000px) {
    .panes { grid-template-columns: minmax(0, 1fr); }
    section:first-child { height: auto; max-height: 60vh; }
  }
</style>
