<!-- Client connections of all nodes. -->
<script lang="ts">
  import { run, runOne } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatDuration, pluralize } from '../lib/format'
  import { Query } from '../lib/query.svelte'
  import { text } from '../lib/reply'
  import EmptyState from '../components/EmptyState.svelte'
  import ScrollRegion from '../components/ScrollRegion.svelte'
  import ConfirmButton from '../components/ConfirmButton.svelte'

  const ROWS_MAX = 200
  /** Client name of the dashboard's own short-lived connections, which are hidden. */
  const DASHBOARD_CLIENT_NAME = 'quoris-dashboard'

  type Client = Record<string, string> & { node: string }

  let [search, errorMessage] = $state(['', ''])

  async function fetchClients(): Promise<Client[]> {
    const results = await run([['CLIENT', 'LIST']], ['*'])
    const parseClient = (line: string) => Object.fromEntries(line.split(' ').map((pair) => pair.split(/=(.*)/s).slice(0, 2)))
    const all = results.flatMap(({ id, replies }) =>
      text(replies[0]).split('\n').filter(Boolean).map((line) => ({ ...parseClient(line), node: id }) as Client),
    )
    return all.filter((client) => client.name !== DASHBOARD_CLIENT_NAME)
  }

  const query = new Query(fetchClients, 3000)
  const matches = $derived(
    (query.value ?? []).filter((client) =>
      [client.addr, client.name, client.user, client['lib-name'], client.cmd, cluster.address(client.node)].join(' ').includes(search.trim()),
    ),
  )

  async function disconnect(client: Client) {
    try {
      await runOne(['CLIENT', 'KILL', 'ID', client.id!], client.node)
      errorMessage = ''
    } catch (error) {
      errorMessage = cluster.handleError(error)
    }
    query.refresh()
  }
</script>

<div class="stack">
  <div class="row between">
    <h1>Clients</h1>
    <input type="search" bind:value={search} placeholder="Address, name, user, command" aria-label="Search" />
  </div>
  {#if errorMessage}<p class="error" role="alert">{errorMessage}</p>{/if}
  <section class="card" aria-label="Clients">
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
            {#each matches.slice(0, ROWS_MAX) as client (client.node + client.id)}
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
    {:else}<EmptyState {query} text={search ? 'No matching clients.' : 'No clients connected.'} />{/if}
  </section>
</div>

<style>
  input { width: min(300px, 100%); }
  td.mono { word-break: normal; white-space: nowrap; }
</style>
