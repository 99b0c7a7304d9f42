<!-- Client connections of all nodes. -->
<script lang="ts">
  import { call, callOnNodes, type NodeReply } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatDuration, pluralize } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { text } from '../lib/reply'
  import { route } from '../lib/route.svelte'
  import { user } from '../lib/user.svelte'
  import ConfirmButton from '../components/ConfirmButton.svelte'
  import DataView from '../components/DataView.svelte'
  import ErrorMessage from '../components/ErrorMessage.svelte'
  import ScrollRegion from '../components/ScrollRegion.svelte'
  import SearchField from '../components/SearchField.svelte'

  const ROWS_MAX = 200
  /** Client name of the dashboard's own short-lived connections, which are hidden. */
  const DASHBOARD_CLIENT_NAME = 'quoris-dashboard'

  type Client = Record<string, string> & { node: string }

  let errorMessage = $state('')

  const query = new Query(async () => (await callOnNodes(['CLIENT', 'LIST'])).map(toClients), 3000)
  const search = $derived(route.get('search').trim().toLowerCase())

  function parseClient(line: string, node: string): Client {
    const pairs = line.split(' ').map((pair) => pair.split(/=(.*)/s).slice(0, 2))
    return { ...Object.fromEntries(pairs), node }
  }

  function toClients(replies: NodeReply[]): Client[] {
    const all = replies.flatMap(({ node, reply }) => text(reply).split('\n').filter(Boolean).map((line) => parseClient(line, node)))
    const clients = all.filter((client) => client.name !== DASHBOARD_CLIENT_NAME)
    return clients.sort((first, second) => first.node.localeCompare(second.node) || Number(first.id) - Number(second.id))
  }

  function isMatch(client: Client): boolean {
    const texts = [client.addr, client.name, client.user, client['lib-name'], client.cmd?.replace('|', ' '), cluster.address(client.node)]
    return texts.join(' ').toLowerCase().includes(search)
  }

  async function disconnect(client: Client) {
    errorMessage = ''
    try {
      await call(['CLIENT', 'KILL', 'ID', client.id!], client.node)
    } catch (error) {
      errorMessage = user.handleError(error)
    }
    await query.refresh()
  }
</script>

<div class="stack">
  <div class="row between">
    <h1>Clients</h1>
    <SearchField placeholder="Address, name, user, command" />
  </div>
  <ErrorMessage text={errorMessage} />
  <section class="card" aria-label="Clients">
    <DataView data={query.data}>
      {#snippet children(clients)}
        {const matches = $derived(clients.filter(isMatch))}
        {#if matches.length}
          <ScrollRegion label="Clients">
            <table>
              <thead>
                <tr>
                  <th>Client</th><th>User</th><th>Library</th><th>Node</th><th>Last command</th>
                  <th class="number">Connected</th><th class="number">Idle</th><th class="number">Memory</th><th><span class="sr-only">Actions</span></th>
                </tr>
              </thead>
              <tbody>
                {#each matches.slice(0, ROWS_MAX) as client (`${client.node} ${client.id}`)}
                  <tr>
                    <td class="mono">{client.addr}{#if client.name}<br /><span class="muted">{client.name}</span>{/if}</td>
                    <td>{client.user}</td>
                    <td>{client['lib-name']} <span class="muted">{client['lib-ver']}</span></td>
                    <td class="mono">{cluster.address(client.node)}</td>
                    <td class="mono">{client.cmd?.replace('|', ' ')}</td>
                    <td class="number">{formatDuration(Number(client.age))}</td>
                    <td class="number">{formatDuration(Number(client.idle))}</td>
                    <td class="number">{formatBytes(Number(client['tot-mem']))}</td>
                    <td class="number"><ConfirmButton action="Disconnect" subject={client.addr!} onconfirm={() => disconnect(client)} /></td>
                  </tr>
                {/each}
              </tbody>
            </table>
          </ScrollRegion>
          {#if matches.length > ROWS_MAX}<p class="muted small">{pluralize(matches.length - ROWS_MAX, 'more client')}. Use the search to narrow the list.</p>{/if}
        {:else}<p class="muted">{search ? 'No matching clients.' : 'No clients connected.'}</p>{/if}
      {/snippet}
    </DataView>
  </section>
</div>

<style>
  td.mono { word-break: normal; white-space: nowrap; }
</style>
