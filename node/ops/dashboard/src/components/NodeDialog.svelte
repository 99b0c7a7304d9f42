<!-- Node details with drain and failover actions. -->
<script lang="ts">
  import { operate } from '../lib/api'
  import type { Operation } from '../lib/api-types'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatCount, formatDuration, formatOrUnknown } from '../lib/format'
  import { user } from '../lib/user.svelte'
  import DataView from './DataView.svelte'
  import Dialog from './Dialog.svelte'
  import ErrorMessage from './ErrorMessage.svelte'

  const ACTIONS: Record<Operation, { label: string; description: string }> = {
    drain: {
      label: 'Drain',
      description: 'The node transfers its leadership and accepts none until it is undrained or restarted. Use this before maintenance.',
    },
    undrain: { label: 'Undrain', description: 'The node becomes eligible for leadership again.' },
    failover: {
      label: 'Make leader',
      description: 'The shard leader transfers leadership to this node. Writes pause for a few milliseconds; none is lost or rejected.',
    },
  }

  const { id, close }: { id: string; close: () => void } = $props()

  let pendingOperation = $state<Operation | null>(null)
  let isBusy = $state(false)
  let message = $state('')
  let errorMessage = $state('')

  const node = $derived(cluster.node(id))
  const shard = $derived(cluster.status?.shards.find((shard) => shard.nodes.some((member) => member.id === id)))
  const maxMemory = $derived(cluster.info(id, 'maxmemory'))
  const operations = $derived.by((): Operation[] => {
    if (!node?.reachable) return []
    if (cluster.info(id, 'quoris_draining') === 1) return ['undrain']
    return node.role === 'leader' || node.standby ? ['drain'] : ['failover', 'drain']
  })

  function ask(operation: Operation) {
    pendingOperation = operation
    message = ''
    errorMessage = ''
  }

  async function run(operation: Operation) {
    isBusy = true
    try {
      message = (await operate({ node: id, operation })).message
    } catch (error) {
      errorMessage = user.handleError(error)
    }
    // A failed operation may also have changed the node.
    await cluster.refresh()
    isBusy = false
    pendingOperation = null
  }
</script>

<Dialog title={node?.address ?? 'This node is not a member of the cluster'} {close}>
  {#if node && shard}
    <DataView data={cluster.data}>
      <dl>
        <div><dt>Shard</dt><dd>{cluster.shardLetter(shard.id)}, {node.standby ? 'standby' : node.role}</dd></div>
        {#if node.reachable}
          <div><dt>State</dt><dd>{node.health}</dd></div>
          <div><dt>Commands</dt><dd>{formatOrUnknown(cluster.info(id, 'instantaneous_ops_per_sec'), formatCount)} per second</dd></div>
          <div><dt>Clients</dt><dd>{formatOrUnknown(cluster.clientCount(id), formatCount)}</dd></div>
          <div><dt>Keys</dt><dd>{formatOrUnknown(node.keys, formatCount)}</dd></div>
          <div><dt>Memory</dt><dd>{formatOrUnknown(node.memory_bytes, formatBytes)}{maxMemory ? ` of ${formatBytes(maxMemory)}` : ''}</dd></div>
          {#if node.lag_entries !== null}<div><dt>Replication lag</dt><dd>{formatCount(node.lag_entries)} entries</dd></div>{/if}
          <div><dt>Uptime</dt><dd>{formatOrUnknown(cluster.info(id, 'uptime_in_seconds'), formatDuration)}</dd></div>
          <div><dt>Version</dt><dd>{node.version}</dd></div>
        {:else}
          <div><dt>State</dt><dd class="error">unreachable: {node.error}</dd></div>
        {/if}
        {#if (cluster.status?.sites.length ?? 0) > 1}<div><dt>Site</dt><dd>{node.site}</dd></div>{/if}
        {#if node.zone}<div><dt>Zone</dt><dd>{node.zone}</dd></div>{/if}
        <div><dt>ID</dt><dd class="mono">{node.id}</dd></div>
      </dl>
    </DataView>
    {#if pendingOperation}
      {const action = $derived(ACTIONS[pendingOperation])}
      <p>{action.description}</p>
      <div class="row">
        <button class="primary" disabled={isBusy} onclick={() => run(pendingOperation!)}>{isBusy ? 'Waiting…' : `Yes, ${action.label.toLowerCase()}`}</button>
        <button disabled={isBusy} onclick={() => (pendingOperation = null)}>No</button>
      </div>
    {:else if operations.length}
      <div class="row">
        {#each operations as operation (operation)}<button onclick={() => ask(operation)}>{ACTIONS[operation].label}</button>{/each}
      </div>
    {/if}
    <p role="status">{message}</p>
    <ErrorMessage text={errorMessage} />
  {/if}
</Dialog>

<style>
  dl { display: grid; gap: 5px; }
  dl div { display: grid; grid-template-columns: 130px 1fr; gap: 8px; }
  dt { color: var(--muted); }
  dd { overflow-wrap: anywhere; }
  p:empty { display: none; }
</style>
