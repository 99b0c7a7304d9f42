<!-- Lists and edits configuration directives. -->
<script lang="ts">
  import { directives, run, type NodeResult } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { Query } from '../lib/query.svelte'
  import { fields, isError, text } from '../lib/reply'
  import EmptyState from '../components/EmptyState.svelte'

  type Directive = {
    name: string
    form: string
    defaultValue: string
    when: string
    description: string
    /** Node-specific directives are expected to differ between nodes. */
    isPerNode: boolean
    /** Distinct values among the reachable nodes. */
    values: string[]
  }

  const SECRET = /pass$|^masterauth$|^otlp-headers$/

  let search = $state('')
  let onlyChanged = $state(false)
  let edited = $state<string | null>(null)
  let [value, errorMessage] = $state(['', ''])
  let isBusy = $state(false)

  /** Masks passwords. */
  const mask = (name: string, value: string) => (SECRET.test(name) && value ? '••••••' : value)
  const plain = (markdown: string) => markdown.replaceAll('`', '')

  async function groups(): Promise<{ title: string; directives: Directive[] }[]> {
    const [results, manual] = await Promise.all([run([['CONFIG', 'GET', '*']], ['*']), directives()])
    const failed = results.find(({ replies }) => isError(replies[0]))
    if (failed) throw new Error(text(failed.replies[0]))
    const nodes = results.filter((it) => !it.error).map(({ replies }) => fields(replies[0]))
    return manual.map(([title, group]) => ({
      title,
      directives: group.map(([name, [, form, defaultValue, when, description], isPerNode]) => ({
        name,
        form: plain(form),
        defaultValue: plain(defaultValue),
        when,
        description: plain(description),
        isPerNode,
        values: [...new Set(nodes.map((node) => mask(name, text(node[name]))))].sort(),
      })),
    }))
  }

  const query = new Query(groups)
  const differs = (it: Directive) => it.values.some((value) => value !== it.defaultValue && !(value === '' && (it.defaultValue === 'none' || it.defaultValue === 'empty')))
  const shown = $derived(
    (query.value ?? [])
      .map(({ title, directives }) => ({
        title,
        directives: directives.filter(
          (it) => (it.name + it.description).toLowerCase().includes(search.trim().toLowerCase()) && (!onlyChanged || differs(it)),
        ),
      }))
      .filter((group) => group.directives.length),
  )

  /** Errors from followers are ignored: only the leader accepts a shard-wide directive, and then replicates it. */
  const isAccepted = ({ id, replies, error }: NodeResult) =>
    !error && (!isError(replies[0]) || cluster.node(id)?.role === 'follower')

  async function change(event: SubmitEvent, name: string) {
    event.preventDefault()
    isBusy = true
    try {
      const results = await run([['CONFIG', 'SET', name, value]], ['*'])
      const failed = results.find((it) => !isAccepted(it))
      errorMessage = failed ? `${cluster.address(failed.id)}: ${failed.error ?? text(failed.replies[0])}` : ''
      if (!failed) edited = null
      await query.refresh()
    } catch (error) {
      errorMessage = cluster.handleError(error)
    }
    isBusy = false
  }
</script>

<div class="stack">
  <div class="row between">
    <h1>Configuration</h1>
    <div class="row">
      <label class="row"><input type="checkbox" bind:checked={onlyChanged} />Non-default values only</label>
      <input type="search" bind:value={search} placeholder="Name or description" aria-label="Search" />
    </div>
  </div>
  {#each shown as { title, directives } (title)}
    <section class="card" aria-label={title}>
      <h2>{title}</h2>
      <ul>
        {#each directives as it (it.name)}
          <li>
            <div class="name">
              <h3 class="mono">{it.name}</h3>
              <p class="muted small">{it.form}</p>
            </div>
            <div>
              {#if edited === it.name}
                <form class="row" onsubmit={(event) => change(event, it.name)}>
                  <!-- svelte-ignore a11y_autofocus -->
                  <input class="mono" bind:value autofocus aria-label="New value of {it.name}" />
                  <button class="primary" disabled={isBusy}>Set on all nodes</button>
                  <button type="button" onclick={() => (edited = null)}>Cancel</button>
                </form>
                {#if errorMessage}<p class="bad" role="alert">{errorMessage}</p>{/if}
              {:else}
                <p class="value">
                  {#if it.values.length > 1 && !it.isPerNode}<span class="warn">nodes differ: </span>{/if}
                  <span class="mono">{it.values.map((value) => value || '""').join(', ')}</span>
                  {#if differs(it)}<span class="muted small">default {it.defaultValue}</span>{/if}
                  {#if it.when === 'running' && !it.isPerNode}
                    <button class="plain" onclick={() => ([edited, value, errorMessage] = [it.name, SECRET.test(it.name) ? '' : (it.values[0] ?? ''), ''])}>
                      Change<span class="sr-only"> {it.name}</span>
                    </button>
                  {/if}
                </p>
              {/if}
              <p class="muted">{it.description}</p>
            </div>
          </li>
        {/each}
      </ul>
    </section>
  {:else}
    <section class="card"><EmptyState {query} text="No matching directives." /></section>
  {/each}
</div>

<style>
  li { display: grid; grid-template-columns: 290px minmax(0, 1fr); gap: 4px 20px; padding: 10px 0; border-bottom: 1px solid var(--line); }
  li:last-child { border: 0; padding-bottom: 0; }
  h3, .value .mono { overflow-wrap: anywhere; }
  .value { display: flex; gap: 8px; align-items: baseline; flex-wrap: wrap; }
  .value button { min-height: 0; padding: 0 6px; color: var(--accent); }
  input[type='checkbox'] { min-height: 0; accent-color: var(--accent); }
  form input { flex: 1; }
  @media (max-width: 720px) { li { grid-template-columns: minmax(0, 1fr); } }
</style>
