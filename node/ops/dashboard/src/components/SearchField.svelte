<!-- A search field whose text is the parameter `search` of the URL. Typing adds no entries to the browser's history. -->
<script lang="ts">
  import { route } from '../lib/route.svelte'

  const { placeholder }: { placeholder: string } = $props()
</script>

<input
  type="search"
  aria-label="Search"
  {placeholder}
  value={route.get('search')}
  oninput={(event) => location.replace(route.with({ search: event.currentTarget.value }))}
/>

<style>
  input { width: 260px; max-width: 100%; }
</style>
