<!-- The change feeds, and how far their consumers are behind. -->
<script lang="ts">
  import { preview } from '../lib/bytes'
  import { fetchFeeds, leaderValues, type Feed } from '../lib/feeds'
  import { formatBytes, formatCount, formatSum } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import DataView from '../components/DataView.svelte'
  import ErrorMessage from '../components/ErrorMessage.svelte'
  import KeyLink from '../components/KeyLink.svelte'
  import ScrollRegion from '../components/ScrollRegion.svelte'

  const query = new Query(fetchFeeds, 3000)

  const isFull = (feed: Feed): boolean => leaderValues(feed, 'stream_bytes').some((bytes) => (bytes ?? 0) >= feed.bytesMax)
</script>

<div class="stack">
  <h1>Change feeds</h1>
  <section class="card" aria-label="Feeds">
    <DataView data={query.data}>
      {#snippet children(feeds)}
        {#if feeds.length}
          <ScrollRegion label="List of feeds">
            <table>
              <thead>
                <tr>
                  <th>Feed</th><th>Keys</th><th>Stream</th><th>Consumer groups</th>
                  <th class="number">Memory</th><th class="number">Undelivered</th><th class="number">Dropped</th>
                </tr>
              </thead>
              <tbody>
                {#each feeds as feed (feed.name)}
                  <tr>
                    <td class="mono">{feed.name}</td>
                    <td>
                      <span class="mono">{preview(feed.prefix)}*</span> in database {feed.db}<br />
                      <span class="muted">{feed.events.join(', ')}{feed.hasValues ? ', with values' : ''}</span>
                    </td>
                    <td><KeyLink db={feed.db} name={feed.stream} /></td>
                    <td>
                      {#if typeof feed.groups === 'string'}<ErrorMessage text={feed.groups} />
                      {:else}
                        {#each feed.groups as { name, unread, pending } (name)}
                          <div><span class="mono">{preview(name)}</span>: {unread === undefined ? 'unknown' : formatCount(unread)} unread, {formatCount(pending)} pending</div>
                        {:else}<span class="warn">None, so the stream is not trimmed</span>{/each}
                      {/if}
                    </td>
                    <td class="number">
                      {formatSum(leaderValues(feed, 'stream_bytes'), formatBytes)} of {formatBytes(feed.bytesMax)}
                      {#if isFull(feed)}<br /><span class="error">Full: {feed.dropsWhenFull ? 'drops records' : 'refuses writes'}</span>{/if}
                    </td>
                    <td class="number">{formatSum(leaderValues(feed, 'outbox_items'), formatCount)}</td>
                    <td class="number">{formatSum(leaderValues(feed, 'dropped_records'), formatCount)}</td>
                  </tr>
                {/each}
              </tbody>
            </table>
          </ScrollRegion>
        {:else}<p class="muted">There are no feeds that you may read. <code>cluster-cli feed create</code> adds one.</p>{/if}
      {/snippet}
    </DataView>
  </section>
</div>

<style>
  td { white-space: nowrap; }
  .muted { white-space: normal; }
</style>
