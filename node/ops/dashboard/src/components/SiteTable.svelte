<!-- The sites of the cluster, and how far each standby site is behind. -->
<script lang="ts">
  import type { SiteState } from '../lib/api-types'
  import ScrollRegion from './ScrollRegion.svelte'

  const { sites }: { sites: SiteState[] } = $props()
</script>

<ScrollRegion label="List of sites">
  <table>
    <thead>
      <tr>
        <th>Site</th><th>Role</th>
        <th class="number">Replicas of each shard</th><th class="number">Nodes in sync</th><th class="number">Lag</th>
      </tr>
    </thead>
    <tbody>
      {#each sites as site (site.name)}
        <tr>
          <td class="mono">{site.name}</td>
          <td>{site.primary ? 'Primary' : 'Standby'}</td>
          <td class={['number', { warn: site.replicas === 0 }]}>{site.replicas}</td>
          <td class={['number', { warn: site.replicating_nodes < site.nodes }]}>{site.replicating_nodes} of {site.nodes}</td>
          <td class="number">{site.primary ? '' : site.lag_ms === null ? 'Unknown' : `${(site.lag_ms / 1000).toFixed(2)} s`}</td>
        </tr>
      {/each}
    </tbody>
  </table>
</ScrollRegion>
