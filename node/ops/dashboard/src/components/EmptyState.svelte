<!-- Placeholder for a query that is loading, has failed or has no results. -->
<script lang="ts">
  const { query, text }: { query: { value: unknown; errorMessage: string }; text: string } = $props()
</script>

{#if query.errorMessage}<p class="error" role="alert">{query.errorMessage}</p>
{:else}<p class="muted">{query.value === null ? 'Loading…' : text}</p>{/if}

<style>
  p { padding: 12px 0; }
</style>
