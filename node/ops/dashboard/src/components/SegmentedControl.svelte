<!-- A row of mutually exclusive buttons. Each option is `[value, label, isDisabled?]`. -->
<script lang="ts" generics="T extends string">
  let { label, options, value = $bindable() }: { label: string; options: [T, string, boolean?][]; value: T } = $props()
</script>

<div role="group" aria-label={label}>
  {#each options as [name, title, isDisabled] (name)}
    <button aria-pressed={value === name} disabled={isDisabled} onclick={() => (value = name)}>{title}</button>
  {/each}
</div>

<style>
  div { display: inline-flex; flex-wrap: wrap; padding: 2px; gap: 2px; border-radius: 8px; background: var(--sunken); }
  button { border-color: transparent; background: none; min-height: 28px; padding: 3px 11px; color: var(--muted); }
  button[aria-pressed='true'] { background: var(--surface); border-color: var(--line); color: var(--text); }
</style>
