<!-- Finds the largest and most frequently used keys with a throttled SCAN of each shard leader. -->
<script lang="ts">
  import { run, runOne, type Node } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { formatBytes, formatCount, formatDuration, shardLetter } from '../lib/format'
  import { isError, items, text } from '../lib/reply'
  import ScrollRegion from '../components/ScrollRegion.svelte'

  /** Keys per `SCAN` and the pause after each: a few thousand keys per second and leader. */
  const [SCAN_COUNT, PAUSE_MS] = [300, 80]
  const TOP_KEYS = 50

  type Key = { name: string; type: string; bytes: number; frequency: number | null; ttl: number; shard: string }

  let topKeys = $state.raw<Key[]>([])
  let scanned = $state(0)
  let isScanning = $state(false)
  let [sortBy, errorMessage] = $state(['bytes', ''])
  let hasFrequency = $state(false)

  const leaders = $derived(cluster.leaders())
  const total = $derived(cluster.status?.keys ?? 0)
  const rows = $derived(topKeys.toSorted((a, b) => sortValue(b) - sortValue(a)).slice(0, TOP_KEYS))
  const sortValue = (key: Key) => (sortBy === 'bytes' ? key.bytes : (key.frequency ?? 0))

  $effect(() => () => void (isScanning = false))

  function mergeTopKeys(keys: Key[]) {
    const all = [...topKeys, ...keys]
    const topBy = (metric: (key: Key) => number) => all.toSorted((a, b) => metric(b) - metric(a)).slice(0, TOP_KEYS)
    topKeys = [...new Set([...topBy((key) => key.bytes), ...topBy((key) => key.frequency ?? 0)])]
  }

  async function scanShard(leader: Node) {
    const shard = shardLetter(cluster.status!.shards.findIndex(({ nodes }) => nodes.some((node) => node.id === leader.id)))
    let cursor = '0'
    do {
      const [next, page] = items(await runOne(['SCAN', cursor, 'COUNT', String(SCAN_COUNT)], leader.id))
      const names = items(page).map(text)
      cursor = text(next)
      const commandsFor = (name: string) => [
        ['MEMORY', 'USAGE', name],
        ['TYPE', name],
        ['PTTL', name],
        ...(hasFrequency ? [['OBJECT', 'FREQ', name]] : []),
      ]
      const repliesPerKey = hasFrequency ? 4 : 3
      const [result] = names.length ? await run(names.flatMap(commandsFor), [leader.id]) : []
      const replies = result?.replies ?? []
      mergeTopKeys(
        names.map((name, index) => {
          const [size, type, ttl, freqReply] = replies.slice(index * repliesPerKey, (index + 1) * repliesPerKey)
          const frequency = freqReply === undefined || isError(freqReply) ? null : Number(freqReply)
          return { name, type: text(type), bytes: Number(size ?? 0), frequency, ttl: Number(ttl), shard }
        }),
      )
      scanned += names.length
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS))
    } while (cursor !== '0' && isScanning)
  }

  async function scan() {
    ;[isScanning, scanned, topKeys, errorMessage] = [true, 0, [], '']
    try {
      const policy = text(await runOne(['CONFIG', 'GET', 'maxmemory-policy']))
      hasFrequency = policy.includes('lfu')
      await Promise.all(leaders.map(scanShard))
    } catch (error) {
      errorMessage = cluster.handleError(error)
    }
    isScanning = false
  }
</script>

<div class="stack">
  <div class="row between">
    <h1>Big and hot keys</h1>
    {#if isScanning}<button onclick={() => (isScanning = false)}>Stop</button>
    {:else}<button class="primary" onclick={scan}>{scanned ? 'Scan again' : 'Scan all keys'}</button>{/if}
  </div>
  <p class="muted">
    Scans database 0 incrementally, a few hundred keys at a time.
    {#if scanned && !hasFrequency}Access frequency requires an LFU <code>maxmemory-policy</code>. For load per slot, see <a href="#/slots">Slots</a>.{/if}
  </p>
  {#if scanned || isScanning}
    <div role="status">
      <progress max={Math.max(total, scanned, 1)} value={isScanning ? scanned : Math.max(total, scanned)} aria-label="Keys scanned"></progress>
      <p class="muted small">{formatCount(scanned)} keys scanned{isScanning ? ` of about ${formatCount(total)}` : ''}</p>
    </div>
  {/if}
  {#if errorMessage}<p class="error" role="alert">{errorMessage}</p>{/if}
  {#if rows.length}
    <section class="card" aria-label="Keys"><ScrollRegion label="Keys">
      <table>
        <thead>
          <tr>
            <th>Key</th><th>Type</th><th>Shard</th>
            <th class="number"><button class="plain" aria-pressed={sortBy === 'bytes'} onclick={() => (sortBy = 'bytes')}>Size{sortBy === 'bytes' ? ' ↓' : ''}</button></th>
            {#if hasFrequency}<th class="number"><button class="plain" aria-pressed={sortBy === 'frequency'} onclick={() => (sortBy = 'frequency')}>Frequency{sortBy === 'frequency' ? ' ↓' : ''}</button></th>{/if}
            <th class="number">Expires in</th>
          </tr>
        </thead>
        <tbody>
          {#each rows as key (key.shard + key.name)}
            <tr>
              <td class="mono">{key.name}</td><td>{key.type}</td><td>{key.shard}</td>
              <td class="number">{formatBytes(key.bytes)}</td>
              {#if hasFrequency}<td class="number">{key.frequency}</td>{/if}
              <td class="number muted">{key.ttl > 0 ? formatDuration(key.ttl / 1000) : 'never'}</td>
            </tr>
          {/each}
        </tbody>
      </table>
    </ScrollRegion></section>
  {:else if scanned && !isScanning}<p class="muted">There are no keys.</p>{/if}
</div>

<style>
  progress { appearance: none; width: 100%; height: 6px; border: 0; border-radius: 3px; overflow: hidden; background: var(--sunken); }
  progress::-webkit-progress-bar { background: var(--sunken); }
  progress::-webkit-progress-value { background: var(--accent); }
  progress::-moz-progress-bar { background: var(--accent); }
  th button { min-height: 0; padding: 0; border: 0; color: inherit; }
</style>
