<!-- Buttons for the previous and the next page. `page` starts at 0. -->
<script lang="ts">
  const { page, hasNext, isBusy = false, show }: { page: number; hasNext: boolean; isBusy?: boolean; show: (page: number) => void } = $props()
</script>

{#if page || hasNext}
  <div class="row">
    <button disabled={isBusy || !page} onclick={() => show(page - 1)}>Previous</button>
    <span class="muted small">Page {page + 1}</span>
    <button disabled={isBusy || !hasNext} onclick={() => show(page + 1)}>Next</button>
  </div>
{/if}
