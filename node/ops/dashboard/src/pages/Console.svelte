<!-- A console like redis-cli. The server holds the connection, splits each line and formats its reply. -->
<script lang="ts">
  import { tick } from 'svelte'
  import { runLine } from '../lib/api'
  import type { ConsoleResponse } from '../lib/api-types'
  import { cluster } from '../lib/cluster.svelte'
  import { consoleHistory } from '../lib/console-history.svelte'
  import { isOutcomeUnknown } from '../lib/keyspace'
  import { Query } from '../lib/query.svelte'
  import { route } from '../lib/route.svelte'
  import { user } from '../lib/user.svelte'
  import ConsoleInput from '../components/ConsoleInput.svelte'
  import Dialog from '../components/Dialog.svelte'
  import ErrorMessage from '../components/ErrorMessage.svelte'

  let input = $state('')
  let isBusy = $state(false)
  /** A destructive line that has not run. */
  let unconfirmed = $state<{ line: string; db: number } | null>(null)
  let inputLine = $state<ConsoleInput>()

  /** The ID of the selected node, or empty for the whole cluster. */
  const node = $derived(route.get('node'))
  const address = $derived(node && cluster.address(node))
  const nodeIds = $derived(new Set([...cluster.nodes.map(({ id }) => id), node].filter(Boolean)))

  const send = (line: string, isConfirmed = false): Promise<ConsoleResponse> => runLine({ line, node: node || undefined, is_confirmed: isConfirmed })
  // An empty line only returns the state of the connection.
  const connection = new Query(() => send(''))
  const prompt = $derived.by(() => {
    if (connection.data.state !== 'current') return 'db?'
    const { db, is_in_transaction } = connection.data.value
    return `db${db}${is_in_transaction ? ' (TX)' : ''}`
  })

  async function run(line: string, isConfirmed = false): Promise<void> {
    const entry = { line, node: address }
    const target = node
    isBusy = true
    unconfirmed = null
    input = ''
    try {
      const response = await send(line, isConfirmed)
      connection.data = { state: 'current', value: response }
      if (response.outcome.kind !== 'unconfirmed') consoleHistory.add({ ...entry, ...response.outcome })
      // The Back button can select another node meanwhile, which must not get this line.
      else if (node === target) unconfirmed = { line, db: response.db }
    } catch (error) {
      const warning = isOutcomeUnknown(error) ? 'The command may have been executed. ' : ''
      consoleHistory.add({ ...entry, kind: 'failure', text: warning + user.handleError(error) })
      connection.data = { state: 'loading' }
      connection.refresh()
    }
    isBusy = false
    await tick()
    if (!unconfirmed) inputLine?.focus()
  }

  function cancel(): void {
    if (unconfirmed) input = unconfirmed.line
    unconfirmed = null
  }

  $effect(() => {
    void node
    unconfirmed = null
  })
</script>

<div class="stack">
  <div class="row between">
    <h1>Console</h1>
    <select value={node} onchange={(event) => route.set({ node: event.currentTarget.value })} disabled={isBusy} aria-label="Target">
      <option value="">Whole cluster</option>
      {#each nodeIds as id (id)}<option value={id}>Only {cluster.address(id)}</option>{/each}
    </select>
  </div>
  <section class="card" aria-label="Console">
    {#if !consoleHistory.entries.length}
      <p class="muted">Commands run as <strong>{user.name}</strong>, with the permissions of that user. <kbd>Tab</kbd> completes, <kbd>↑</kbd> recalls earlier commands.</p>
    {/if}
    <div role="log">
      {#each consoleHistory.entries as entry (entry)}
        <div>
          <p class="mono"><span class="muted prompt" aria-hidden="true">&gt;</span><strong>{entry.line}</strong> {#if entry.node}<span class="muted">at {entry.node}</span>{/if}</p>
          {#if entry.kind === 'failure'}<ErrorMessage text={entry.text} />
          {:else}<pre class={{ error: entry.kind === 'error' }}>{entry.text}</pre>{/if}
        </div>
      {/each}
    </div>
    {#if node}<p class="muted small">Each line runs on a new connection to the cluster port of {address}, which has only the keys of its shard.</p>{/if}
    {#if 'error' in connection.data}<ErrorMessage text={connection.data.error} />{/if}
    <ConsoleInput bind:this={inputLine} bind:input {prompt} {isBusy} run={() => run(input)} />
  </section>
</div>

{#if unconfirmed}
  <Dialog title="Run a destructive command?" close={cancel}>
    <pre>{unconfirmed.line}</pre>
    <p>It runs on {address || 'the whole cluster'}, with database {unconfirmed.db} selected, and may be impossible to undo.</p>
    <div class="row">
      <button class="primary" onclick={() => run(unconfirmed!.line, true)}>Yes, run</button>
      <button onclick={cancel}>No</button>
    </div>
  </Dialog>
{/if}

<style>
  .card, [role='log'] { display: grid; gap: 10px; grid-template-columns: minmax(0, 1fr); }
  [role='log']:empty { display: none; }
  .prompt { margin-right: 0.6em; }
  p, pre { overflow-wrap: anywhere; }
  pre { margin: 2px 0 0; white-space: pre-wrap; max-height: 420px; overflow-y: auto; }
</style>
