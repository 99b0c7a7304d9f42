<!-- Asks for the inputs of a change to a key, or only for confirmation. Stays open if the change fails. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import { asText, encodeUtf8, formatValue, unescapeBytes } from '../lib/bytes'
  import type { Change } from '../lib/key-changes'
  import { isOutcomeUnknown } from '../lib/keyspace'
  import { user } from '../lib/user.svelte'
  import Dialog from './Dialog.svelte'
  import ErrorMessage from './ErrorMessage.svelte'

  const { change, reload, close }: { change: Change; reload: () => Promise<unknown>; close: () => void } = $props()

  const NUMERIC_LABELS = ['Seconds', 'Score']

  const inputs = $state(untrack(() => change.inputs).map(([label, bytes]) => ({ label, text: formatValue(bytes), isBinary: asText(bytes) === null })))
  let errorMessage = $state('')
  let isBusy = $state(false)
  /** A retry could then apply the change twice. */
  let mayBeApplied = $state(false)

  async function submit(event: SubmitEvent) {
    event.preventDefault()
    isBusy = true
    errorMessage = ''
    try {
      await change.apply(inputs.map(({ text, isBinary }) => (isBinary ? unescapeBytes(text) : encodeUtf8(text))))
      await reload()
      close()
    } catch (error) {
      errorMessage = user.handleError(error)
      mayBeApplied = isOutcomeUnknown(error)
      reload()
    }
    isBusy = false
  }
</script>

<Dialog title={change.title} {close}>
  <form onsubmit={submit}>
    <p class="mono">{change.subject}</p>
    {#each inputs as input, index (input.label)}
      <!-- svelte-ignore a11y_autofocus -->
      <label>
        {input.label}
        {#if input.label === 'Value'}<textarea class="mono" rows="10" spellcheck="false" autofocus={!index} bind:value={input.text}></textarea>
        {:else}<input class="mono" spellcheck="false" autofocus={!index} bind:value={input.text} />{/if}
      </label>
      {#if !NUMERIC_LABELS.includes(input.label)}
        <label class="option muted small">
          <input type="checkbox" bind:checked={input.isBinary} />
          <span>Binary {input.label.toLowerCase()}: read <code>\xNN</code> as one byte and <code>\\</code> as a backslash</span>
        </label>
      {/if}
    {/each}
    {#if change.note}<p class="muted">{change.note}</p>{/if}
    {#if mayBeApplied}<p class="error">The outcome is unknown. Check the key before you repeat this change.</p>{/if}
    <ErrorMessage text={errorMessage} />
    <div class="row">
      <button class={inputs.length ? 'primary' : 'danger'} disabled={isBusy || mayBeApplied}>{inputs.length ? 'Save' : 'Yes, delete'}</button>
      <button type="button" onclick={close}>{mayBeApplied ? 'Close' : 'Cancel'}</button>
    </div>
  </form>
</Dialog>

<style>
  form { display: grid; gap: 12px; overflow-wrap: anywhere; }
  label { display: grid; gap: 4px; font-weight: 520; }
  .option { display: flex; align-items: center; margin-top: -8px; font-weight: 400; }
  textarea { resize: vertical; }
  .danger { background: var(--error); border-color: var(--error); color: var(--surface); }
</style>
