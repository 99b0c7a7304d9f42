<!-- A text field that submits its text with Enter or a button. It starts as `value`, and follows changes of that. -->
<script lang="ts">
  import type { Snippet } from 'svelte'

  type Props = { label: string; placeholder: string; action: string; value: string; submit: (text: string) => void; children?: Snippet<[string]> }

  const { label, placeholder, action, value, submit, children }: Props = $props()

  let text = $derived(value)

  function onSubmit(event: SubmitEvent): void {
    event.preventDefault()
    submit(text)
  }
</script>

<form class="row" onsubmit={onSubmit}>
  {@render children?.(text)}
  <input class="mono" type="search" bind:value={text} spellcheck="false" autocapitalize="off" {placeholder} aria-label={label} />
  <button class="primary">{action}</button>
</form>

<style>
  input { flex: 1 1 160px; min-width: 0; }
</style>
