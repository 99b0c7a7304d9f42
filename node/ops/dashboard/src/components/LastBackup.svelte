<!-- The newest backup that `cluster-cli` has reported to any reachable node. -->
<script lang="ts">
  import { callOnNodes, type NodeReply } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatDate, formatDuration, formatTime } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { fields, items, text } from '../lib/reply'
  import DataView from './DataView.svelte'

  const query = new Query(() => callOnNodes(['CLUSTER', 'BACKUPS', 'COUNT', '1']), 10_000)

  function newest(replies: NodeReply[]): { at: number; bytes: number } | undefined {
    const records = replies.flatMap(({ reply }) => items(reply)).map(fields)
    const backups = records.map(({ time, json }) => ({ at: Number(time), bytes: Number(JSON.parse(text(json)).bytes) }))
    return backups.sort((first, second) => second.at - first.at)[0]
  }
</script>

<DataView data={query.data}>
  {#snippet children(replies)}
    {const backup = $derived(newest(replies))}
    {#if backup}
      <p class="age">{formatDuration(Math.max(cluster.now - backup.at, 0) / 1000)} ago</p>
      <p class="muted">{formatDate(backup.at)}, {formatTime(backup.at)} · {formatBytes(backup.bytes)}</p>
    {:else}<p class="muted">No backup is recorded. Take one with <code>cluster-cli backup</code>.</p>{/if}
  {/snippet}
</DataView>

<style>
  .age { font-size: 22px; font-weight: 600; letter-spacing: -0.01em; }
</style>
