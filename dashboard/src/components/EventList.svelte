<!-- Timeline of events, newest first. -->
<script lang="ts">
  import { cluster } from '../lib/cluster.svelte'
  import type { ClusterEvent } from '../lib/events'
  import { clock, day, span } from '../lib/format'

  const { events, long = false }: { events: ClusterEvent[]; long?: boolean } = $props()

  const FAILURE_KINDS = ['node-lost', 'replicas-differ', 'snapshot-failed', 'events-lost']
  const ELECTION_KINDS = ['leader-elected']
  /** Matches event texts that already start with a node address. */
  const STARTS_WITH_ADDRESS = /^\S+:\d+ /
  const CLUSTER_WIDE = /^(slots|migration|the cluster|as of) /
  /** Matches a shard ID prefix, which is displayed as the shard's letter. */
  const SHARD = /(shard |from shard \S+ to )([0-9a-f]{8})\b/g

  function sentence({ nodes, text }: ClusterEvent): string {
    const subject = nodes.length > 3 ? `${nodes.length} nodes:` : nodes.map((node) => cluster.address(node)).join(', ')
    const whole = STARTS_WITH_ADDRESS.test(text) || CLUSTER_WIDE.test(text) ? text : `${subject} ${text}`
    const timed = whole.replace(/(\d{4,}) ms/, (_, ms) => span(ms / 1000)).replace(/(job [0-9a-f]{8})[0-9a-f]{32}/, '$1')
    return timed.replace(SHARD, (_, before, id) => before + cluster.letter(id)).replace(SHARD, (_, before, id) => before + cluster.letter(id))
  }
  const isNewDay = (at: number) => !events[at - 1] || day(events[at]!.at) !== day(events[at - 1]!.at)
</script>

<ol>
  {#each events as event, at (event.key)}
    {#if long && isNewDay(at)}<li class="day"><h2>{day(event.at)}</h2></li>{/if}
    <li class={{ failure: FAILURE_KINDS.includes(event.kind), election: ELECTION_KINDS.includes(event.kind) }}>
      <time datetime={new Date(event.at).toISOString()} class="mono">{clock(event.at, long)}</time>
      <span class="dot" aria-hidden="true"></span>
      <span class="text">{sentence(event)}</span>
    </li>
  {/each}
</ol>

<style>
  li { display: grid; grid-template-columns: auto 9px minmax(0, 1fr); gap: 10px; padding: 4px 0; align-items: baseline; }
  time { color: var(--muted); }
  .text { overflow-wrap: anywhere; }
  .dot { width: 7px; height: 7px; border-radius: 50%; background: var(--line); position: relative; top: -1px; }
  .election .dot { background: var(--accent); }
  .failure .dot { background: var(--bad); border-radius: 1px; transform: rotate(45deg); }
  .failure .text { font-weight: 560; }
  .day { display: block; padding: 18px 0 6px; }
  .day:first-child { padding-top: 0; }
</style>
