<!-- Timeline of events, newest first. -->
<script lang="ts">
  import { cluster } from '../lib/cluster.svelte'
  import type { ClusterEvent } from '../lib/events'
  import { formatDate, formatDuration, formatTime } from '../lib/format'

  const { events, detailed = false }: { events: ClusterEvent[]; detailed?: boolean } = $props()

  const FAILURE_KINDS = ['node-lost', 'replica-divergence', 'snapshot-failed', 'events-lost']
  const ELECTION_KINDS = ['leader-elected']
  /** Matches event texts that already start with a node address. */
  const STARTS_WITH_ADDRESS = /^\S+:\d+ /
  const CLUSTER_WIDE_KINDS = /^(slots-moved|migration-|replicas-differ)/
  /** Matches a shard ID prefix, which is displayed as the shard's letter. */
  const SHARD_ID = /(shard |from shard \S+ to )([0-9a-f]{8})\b/g

  function describeEvent({ nodes, text, kind }: ClusterEvent): string {
    const subject = nodes.length > 3 ? `${nodes.length} nodes:` : nodes.map((node) => cluster.address(node)).join(', ')
    const withSubject = STARTS_WITH_ADDRESS.test(text) || CLUSTER_WIDE_KINDS.test(kind) ? text : `${subject} ${text}`
    const shortened = withSubject.replace(/(\d{4,}) ms/, (_, ms) => formatDuration(ms / 1000)).replace(/(job [0-9a-f]{8})[0-9a-f]{32}/, '$1')
    return shortened.replace(SHARD_ID, (_, before, id) => before + cluster.shardLetter(id)).replace(SHARD_ID, (_, before, id) => before + cluster.shardLetter(id))
  }
  const isNewDay = (index: number) => !events[index - 1] || formatDate(events[index]!.at) !== formatDate(events[index - 1]!.at)
</script>

<ol>
  {#each events as event, index (event.key)}
    {#if detailed && isNewDay(index)}<li class="day"><h2>{formatDate(event.at)}</h2></li>{/if}
    <li class={{ failure: FAILURE_KINDS.includes(event.kind), election: ELECTION_KINDS.includes(event.kind) }}>
      <time datetime={new Date(event.at).toISOString()} class="mono">{formatTime(event.at, detailed)}</time>
      <span class="dot" aria-hidden="true"></span>
      <span class="text">{describeEvent(event)}</span>
    </li>
  {/each}
</ol>

<style>
  li { display: grid; grid-template-columns: auto 9px minmax(0, 1fr); gap: 10px; padding: 4px 0; align-items: baseline; }
  time { color: var(--muted); }
  .text { overflow-wrap: anywhere; }
  .dot { width: 7px; height: 7px; border-radius: 50%; background: var(--line); position: relative; top: -1px; }
  .election .dot { background: var(--accent); }
  .failure .dot { background: var(--error); border-radius: 1px; transform: rotate(45deg); }
  .failure .text { font-weight: 560; }
  .day { display: block; padding: 18px 0 6px; }
  .day:first-child { padding-top: 0; }
</style>
