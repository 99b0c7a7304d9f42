<!-- A value as a share of a total, for a table cell. -->
<script lang="ts">
  const { value, total }: { value: number; total: number } = $props()
</script>

<span><i style:width="{(value / Math.max(total, 1)) * 100}%"></i></span>

<style>
  span { display: block; height: 8px; margin-top: 6px; border-radius: 2px; background: var(--sunken); }
  i { display: block; height: 100%; border-radius: 2px; background: var(--accent); }
</style>
