<!-- Keyboard-accessible scroll container for content that may be wider than the screen. -->
<script lang="ts">
  import type { Snippet } from 'svelte'

  const { label, children }: { label: string; children: Snippet } = $props()
</script>

<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div role="region" aria-label={label} tabindex="0">{@render children()}</div>

<style>
  /* Contains absolutely positioned children, so that they scroll too and do not widen the page. */
  div { position: relative; overflow-x: auto; }
</style>
