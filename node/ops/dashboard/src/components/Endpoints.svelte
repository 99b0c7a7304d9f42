<!-- The addresses on which the reachable nodes listen for clients. -->
<script lang="ts">
  import { callOnNodes, type NodeReply } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { Query } from '../lib/query.svelte'
  import { fields, text } from '../lib/reply'
  import DataView from './DataView.svelte'

  /** Each kind of port, and the prefix of its directives. */
  const KINDS = [['Standalone', 'standalone-'], ['Cluster', ''], ['Sentinel', 'sentinel-']] as const

  const query = new Query(() => callOnNodes(['CONFIG', 'GET', '*port', 'sentinel-master-name']), 30_000)

  function urlsOf(replies: NodeReply[], scheme: string, directive: string): string[] {
    const urls = replies.flatMap(({ node, reply }) => {
      const host = cluster.address(node).replace(/:\d+$/, '') || location.hostname
      const port = Number(fields(reply)[directive])
      return port ? `${scheme}://${host}:${port}` : []
    })
    return [...new Set(urls)].sort()
  }
</script>

<DataView data={query.data}>
  {#snippet children(replies)}
    <table>
      <tbody>
        {#each KINDS as [title, prefix] (title)}
          {const urls = $derived([...urlsOf(replies, 'redis', `${prefix}port`), ...urlsOf(replies, 'rediss', `${prefix}tls-port`)])}
          <tr>
            <th scope="row">{title}</th>
            <td>
              <div class="row">
                {#each urls as url (url)}<code>{url}</code>{:else}<span class="muted small">Disabled</span>{/each}
                {#if title === 'Sentinel' && urls.length}
                  <span class="muted small">Service name: {text(fields(replies[0]?.reply)['sentinel-master-name'])}</span>
                {/if}
              </div>
            </td>
          </tr>
        {/each}
      </tbody>
    </table>
  {/snippet}
</DataView>

<style>
  th { width: 110px; }
  code { padding: 1px 6px; border-radius: 4px; background: var(--sunken); overflow-wrap: anywhere; user-select: all; }
</style>
