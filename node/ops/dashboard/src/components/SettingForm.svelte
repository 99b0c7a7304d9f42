<!-- Changes a directive in the whole cluster or, if it is set per node, on one node. -->
<script lang="ts">
  import { call } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import type { Setting } from '../lib/settings'
  import { user } from '../lib/user.svelte'
  import ConfirmButton from './ConfirmButton.svelte'
  import ErrorMessage from './ErrorMessage.svelte'

  /** The cluster waits for a quorum, and then for every node. */
  const TIMEOUT_MS = 30_000

  const { setting, onchange, close }: { setting: Setting; onchange: () => Promise<void>; close: () => void } = $props()

  const addressOrder = (first: string, second: string) => cluster.address(first).localeCompare(cluster.address(second))
  const nodes = $derived([...setting.values.keys()].sort(addressOrder))
  const currentValue = (node: string) => (setting.is_secret ? '' : (setting.values.get(node) ?? ''))
  const endsSession = $derived(setting.name === 'requirepass' && user.name === 'default')

  // svelte-ignore state_referenced_locally
  let node = $state(nodes[0] ?? '')
  // svelte-ignore state_referenced_locally
  let value = $state(currentValue(node))
  let repeatedValue = $state('')
  let errorMessage = $state('')
  let isBusy = $state(false)

  async function set(newValue: string) {
    isBusy = true
    errorMessage = ''
    try {
      await call(['CONFIG', 'SET', setting.name, newValue], setting.is_per_node ? node : undefined, TIMEOUT_MS)
      if (endsSession && newValue) return await user.logout()
      await onchange()
      close()
    } catch (error) {
      errorMessage = user.handleError(error)
    }
    isBusy = false
  }

  function submit(event: SubmitEvent) {
    event.preventDefault()
    if (setting.is_secret && value !== repeatedValue) errorMessage = 'The two values differ.'
    else set(value)
  }
</script>

<div class="row">
  <form class="row" onsubmit={submit}>
    {#if setting.is_per_node}
      <select bind:value={node} onchange={(event) => (value = currentValue(event.currentTarget.value))} aria-label="Node">
        {#each nodes as id (id)}<option value={id}>{cluster.address(id)}</option>{/each}
      </select>
    {/if}
    {#if setting.is_secret}
      <!-- svelte-ignore a11y_autofocus -->
      <input type="password" bind:value required autofocus autocomplete="new-password" placeholder="New value" aria-label="New value of {setting.name}" />
      <input type="password" bind:value={repeatedValue} required autocomplete="new-password" placeholder="Repeat it" aria-label="Repeat the value" />
    {:else}
      <!-- svelte-ignore a11y_autofocus -->
      <input class="mono" bind:value autofocus aria-label="New value of {setting.name}" />
    {/if}
    <button class="primary" disabled={isBusy}>{setting.is_per_node ? 'Set on this node' : 'Set on all nodes'}</button>
    <button type="button" onclick={close}>Cancel</button>
  </form>
  {#if setting.is_secret}<ConfirmButton action="Remove" subject={setting.name} {isBusy} onconfirm={() => set('')} />{/if}
</div>
{#if endsSession}<p class="warn small">You will have to log in again with the new password.</p>{/if}
<ErrorMessage text={errorMessage} />

<style>
  form { flex: 1 1 auto; min-width: 0; }
  input { flex: 1; min-width: 120px; }
</style>
