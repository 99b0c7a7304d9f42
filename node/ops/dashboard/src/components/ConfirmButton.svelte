<!-- Button that asks for confirmation before an irreversible action. -->
<script lang="ts">
  const { action, subject, onconfirm, isBusy = false }: { action: string; subject: string; onconfirm: () => void; isBusy?: boolean } = $props()
  let isConfirming = $state(false)
</script>

{#if isConfirming}
  <span class="row" role="group" aria-label="{action} {subject}?">
    <!-- svelte-ignore a11y_autofocus -->
    <button class="primary" autofocus disabled={isBusy} onclick={() => ((isConfirming = false), onconfirm())}>Yes, {action.toLowerCase()}</button>
    <button onclick={() => (isConfirming = false)}>No</button>
  </span>
{:else}
  <button disabled={isBusy} aria-label="{action} {subject}" onclick={() => (isConfirming = true)}>{action}</button>
{/if}
