<!-- Modal dialog that is open while it is mounted. -->
<script lang="ts">
  import type { Snippet } from 'svelte'
  import Icon from './Icon.svelte'

  const { title, close, children }: { title: string; close: () => void; children: Snippet } = $props()
  const id = $props.id()

  function open(dialog: HTMLDialogElement) {
    dialog.showModal()
  }
</script>

<dialog {@attach open} onclose={close} aria-labelledby={id} onmousedown={(event) => event.target === event.currentTarget && close()}>
  <div class="content">
    <div class="row between">
      <h2 {id}>{title}</h2>
      <button class="plain" onclick={close}><Icon name="close" /><span class="sr-only">Close</span></button>
    </div>
    {@render children()}
  </div>
</dialog>

<style>
  dialog {
    width: min(520px, calc(100vw - 24px));
    max-height: calc(100vh - 24px);
    padding: 0;
    color: var(--text);
    background: var(--surface);
    border: 1px solid var(--line);
    border-radius: 10px;
  }
  dialog::backdrop { background: rgb(0 0 0 / 0.4); }
  .content { padding: 14px 20px 20px; display: grid; gap: 14px; }
  h2 { font-size: 16px; }
  button { margin-right: -10px; padding: 5px 9px; }
</style>
