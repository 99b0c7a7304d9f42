<!-- Lists and edits configuration directives. -->
<script lang="ts">
  import { Query } from '../lib/query.svelte'
  import { route } from '../lib/route.svelte'
  import { fetchSettings, isNonDefault, type Setting, type SettingGroup } from '../lib/settings'
  import DataView from '../components/DataView.svelte'
  import SearchField from '../components/SearchField.svelte'
  import SettingRow from '../components/SettingRow.svelte'

  const query = new Query(fetchSettings, 30_000)
  const search = $derived(route.get('search').trim().toLowerCase())
  const onlyChanged = $derived(route.get('only') === 'changed')

  function isMatch(setting: Setting): boolean {
    return `${setting.name} ${setting.description}`.toLowerCase().includes(search) && (!onlyChanged || isNonDefault(setting))
  }

  function matches(groups: SettingGroup[]): SettingGroup[] {
    return groups.map(({ title, settings }) => ({ title, settings: settings.filter(isMatch) })).filter((group) => group.settings.length)
  }
</script>

<div class="stack">
  <div class="row between">
    <h1>Configuration</h1>
    <div class="row">
      <label class="row">
        <input type="checkbox" checked={onlyChanged} onchange={(event) => route.set({ only: event.currentTarget.checked ? 'changed' : undefined })} />
        Non-default values only
      </label>
      <SearchField placeholder="Name or description" />
    </div>
  </div>
  <DataView data={query.data}>
    {#snippet children(groups)}
      {#each matches(groups) as { title, settings } (title)}
        <section class="card" aria-label={title}>
          <h2>{title}</h2>
          <ul>
            {#each settings as setting (setting.name)}<SettingRow {setting} onchange={query.refresh} />{/each}
          </ul>
        </section>
      {:else}
        <p class="muted">No matching directives.</p>
      {/each}
    {/snippet}
  </DataView>
</div>

<style>
  input { min-height: 0; accent-color: var(--accent); }
</style>
