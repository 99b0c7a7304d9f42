<!-- Node details with drain and failover actions. -->
<script lang="ts">
  import { runOne, type Node } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatCount, formatDuration } from '../lib/format'
  import Dialog from './Dialog.svelte'

  const { id, close }: { id: string; close: () => void } = $props()

  type Action = { label: string; command: string[]; description: string }

  const node = $derived<Node | undefined>(cluster.node(id))
  const ownShard = $derived(cluster.status?.shards.find((shard) => shard.nodes.some((member) => member.id === id)))
  const infoField = (name: string) => cluster.info(id, name)
  const isDrained = $derived(infoField('quoris_draining') === 1)

  const actions = $derived.by<Action[]>(() => {
    if (!node?.reachable) return []
    const drain: Action = isDrained
      ? { label: 'Undrain', command: ['CLUSTER', 'UNDRAIN'], description: 'The node becomes eligible for leadership again.' }
      : {
          label: 'Drain',
          command: ['CLUSTER', 'DRAIN'],
          description: 'The node transfers its leadership and accepts none until it is undrained or restarted. Use this before maintenance.',
        }
    const failover: Action = {
      label: 'Make leader',
      command: ['CLUSTER', 'FAILOVER'],
      description: 'The shard leader transfers leadership to this node. Writes pause for a few milliseconds; none is lost or rejected.',
    }
    return node.role === 'leader' || isDrained ? [drain] : [failover, drain]
  })

  let pendingAction = $state<Action | null>(null)
  let isBusy = $state(false)
  let outcome = $state('')
  let hasFailed = $state(false)

  async function confirm() {
    isBusy = true
    try {
      await runOne(pendingAction!.command, id, 10_000)
      ;[outcome, hasFailed] = ['Done.', false]
      await cluster.refresh()
    } catch (error) {
      ;[outcome, hasFailed] = [cluster.handleError(error), true]
    }
    isBusy = false
    pendingAction = null
  }
</script>

<Dialog title={node?.address ?? 'This node has left the cluster'} {close}>
  {#if node}
    <dl>
      <div><dt>Shard</dt><dd>{cluster.shardLetter(ownShard?.id ?? '')}, {node.role}</dd></div>
      {#if node.reachable}
        <div><dt>Commands</dt><dd>{formatCount(infoField('instantaneous_ops_per_sec'))} per second</dd></div>
        <div><dt>Clients</dt><dd>{formatCount(infoField('connected_clients'))}</dd></div>
        <div><dt>Keys</dt><dd>{formatCount(node.keys ?? 0)}</dd></div>
        <div><dt>Memory</dt><dd>{formatBytes(node.memory_bytes ?? 0)}{#if infoField('maxmemory')} of {formatBytes(infoField('maxmemory'))}{/if}</dd></div>
        {#if node.lag_entries !== null}<div><dt>Replication lag</dt><dd>{formatCount(node.lag_entries)} entries</dd></div>{/if}
        <div><dt>Uptime</dt><dd>{formatDuration(infoField('uptime_in_seconds'))}</dd></div>
        <div><dt>Version</dt><dd>{node.version}</dd></div>
      {:else}
        <div><dt>State</dt><dd class="error">unreachable: {node.error}</dd></div>
      {/if}
      {#if node.zone}<div><dt>Zone</dt><dd>{node.zone}</dd></div>{/if}
      <div><dt>ID</dt><dd class="mono">{node.id}</dd></div>
    </dl>
    {#if pendingAction}
      <p>{pendingAction.description}</p>
      <div class="row">
        <button class="primary" disabled={isBusy} onclick={confirm}>{isBusy ? 'Waiting…' : `Yes, ${pendingAction.label.toLowerCase()}`}</button>
        <button disabled={isBusy} onclick={() => (pendingAction = null)}>No</button>
      </div>
    {:else if actions.length}
      <div class="row">
        {#each actions as action (action.label)}
          <button onclick={() => ((pendingAction = action), (outcome = ''))}>{action.label}</button>
        {/each}
      </div>
    {/if}
    <p role="status" class={{ error: hasFailed }}>{outcome}</p>
  {/if}
</Dialog>

<style>
  dl { display: grid; gap: 5px; }
  dl div { display: grid; grid-template-columns: 130px 1fr; gap: 8px; }
  dt { color: var(--muted); }
  dd { overflow-wrap: anywhere; }
  p:empty { display: none; }
</style>
