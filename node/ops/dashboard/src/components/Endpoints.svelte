<!-- The addresses on which the reachable nodes listen for clients. -->
<script lang="ts">
  import { run } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { Query } from '../lib/query.svelte'
  import { fields, text, throwOnError } from '../lib/reply'
  import EmptyState from './EmptyState.svelte'

  /** Each kind of port, and the prefix of its directives. */
  const KINDS = [['Standalone', 'standalone-'], ['Cluster', ''], ['Sentinel', 'sentinel-']] as const

  const query = new Query(async () => {
    const results = await run([['CONFIG', 'GET', '*port', 'sentinel-master-name']], ['*'])
    const nodes = results.map(({ id, replies }) => ({ host: cluster.address(id).replace(/:\d+$/, '') || location.hostname, config: fields(throwOnError(replies)[0]) }))
    const urls = (scheme: string, directive: string) =>
      nodes.filter(({ config }) => Number(config[directive])).map(({ host, config }) => `${scheme}://${host}:${text(config[directive])}`).sort()
    return {
      serviceName: text(nodes.map(({ config }) => config['sentinel-master-name']).find(Boolean)),
      kinds: KINDS.map(([title, prefix]) => ({ title, urls: [...urls('redis', `${prefix}port`), ...urls('rediss', `${prefix}tls-port`)] })),
    }
  }, 30_000)
</script>

{#if query.value}
  <table>
    <tbody>
      {#each query.value.kinds as { title, urls } (title)}
        <tr>
          <th scope="row">{title}</th>
          <td>
            <div class="row">
              {#each urls as url}<code>{url}</code>{:else}<span class="muted small">Disabled</span>{/each}
              {#if title === 'Sentinel' && urls.length}<span class="muted small">Service name: {query.value.serviceName}</span>{/if}
            </div>
          </td>
        </tr>
      {/each}
    </tbody>
  </table>
{:else}<EmptyState {query} text="" />{/if}

<style>
  th { width: 110px; }
  code { padding: 1px 6px; border-radius: 4px; background: var(--sunken); overflow-wrap: anywhere; user-select: all; }
</style>
