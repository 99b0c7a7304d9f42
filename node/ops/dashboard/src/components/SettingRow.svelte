<!-- One directive with its values and its description. -->
<script lang="ts">
  import { cluster } from '../lib/cluster.svelte'
  import { isNonDefault, type Setting } from '../lib/settings'
  import SettingForm from './SettingForm.svelte'

  const { setting, onchange }: { setting: Setting; onchange: () => Promise<void> } = $props()

  let isEditing = $state(false)

  const distinctValues = $derived([...new Set(setting.values.values())].sort())

  function addressesWith(value: string): string {
    const nodes = [...setting.values.keys()].filter((node) => setting.values.get(node) === value)
    return nodes.map(cluster.address).sort().join(', ')
  }
</script>

<li>
  <div>
    <h3 class="mono">{setting.name}</h3>
    <p class="muted small">{setting.syntax}</p>
  </div>
  <div>
    {#if isEditing}
      <SettingForm {setting} {onchange} close={() => (isEditing = false)} />
    {:else}
      <div class="value">
        <div>
          {#if distinctValues.length > 1 && !setting.is_per_node}<p class="warn">The nodes differ:</p>{/if}
          {#each distinctValues as value (value)}
            <p>
              <span class="mono">{value || '""'}</span>
              {#if distinctValues.length > 1}<span class="muted small">on {addressesWith(value)}</span>{/if}
            </p>
          {:else}<p class="muted">unknown</p>{/each}
        </div>
        {#if isNonDefault(setting)}<span class="muted small">default {setting.default || '""'}</span>{/if}
        {#if setting.is_changeable}
          <button class="plain" aria-label="Change {setting.name}" onclick={() => (isEditing = true)}>Change</button>
        {/if}
      </div>
    {/if}
    <p class="muted">{setting.description}</p>
  </div>
</li>

<style>
  li { display: grid; grid-template-columns: 290px minmax(0, 1fr); gap: 4px 20px; padding: 10px 0; border-bottom: 1px solid var(--line); overflow-wrap: anywhere; }
  li:last-child { border: 0; padding-bottom: 0; }
  .value { display: flex; gap: 8px; align-items: baseline; flex-wrap: wrap; }
  button { min-height: 0; padding: 0 6px; color: var(--accent); }
  @media (max-width: 720px) { li { grid-template-columns: minmax(0, 1fr); } }
</style>
