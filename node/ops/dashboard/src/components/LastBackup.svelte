<!-- The newest backup that `cluster-cli` has reported to any reachable node. -->
<script lang="ts">
  import { run } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatDate, formatDuration, formatTime } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { fields, items, text, throwOnError } from '../lib/reply'
  import EmptyState from './EmptyState.svelte'

  const query = new Query(async () => {
    const replies = (await run([['CLUSTER', 'BACKUPS', 'COUNT', '1']], ['*'])).flatMap((result) => result.replies)
    const backups = replies.flatMap(items).map(fields).map(({ time, json }) => ({ at: Number(time), bytes: Number(JSON.parse(text(json)).bytes) }))
    if (!backups.length) throwOnError(replies)
    return backups.sort((a, b) => b.at - a.at)[0]
  }, 10_000)
</script>

{#if query.value}
  <p class="age">{formatDuration(Math.max(cluster.updatedAt - query.value.at, 0) / 1000)} ago</p>
  <p class="muted">{formatDate(query.value.at)}, {formatTime(query.value.at)} · {formatBytes(query.value.bytes)}</p>
{:else}<EmptyState {query} text="No backup is recorded. Take one with cluster-cli backup." />{/if}

<style>
  .age { font-size: 22px; font-weight: 600; letter-spacing: -0.01em; }
</style>
