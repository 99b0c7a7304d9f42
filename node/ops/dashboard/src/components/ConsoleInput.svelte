<!-- The input line of the console, with completion, syntax hints and earlier lines. -->
<script lang="ts">
  import { fetchCommandDocs } from '../lib/command-docs'
  import { consoleHistory } from '../lib/console-history.svelte'
  import { Query } from '../lib/query.svelte'

  const COMPLETIONS_MAX = 8

  let { input = $bindable(), prompt, isBusy, run }: { input: string; prompt: string; isBusy: boolean; run: () => void } = $props()

  let historyIndex = $state(-1)
  let completionIndex = $state(0)
  let isCompletionOpen = $state(true)
  let inputElement: HTMLInputElement | undefined

  const docs = new Query(fetchCommandDocs)
  const commands = $derived(docs.value ?? [])
  const typed = $derived(input.trimStart().toUpperCase())
  const help = $derived(commands.findLast(({ name }) => typed === name || typed.startsWith(`${name} `)))
  const completions = $derived(typed && !help ? commands.filter(({ name }) => name.startsWith(typed)).slice(0, COMPLETIONS_MAX) : [])
  const showCompletions = $derived(isCompletionOpen && completions.length > 0)

  export function focus(): void {
    inputElement?.scrollIntoView({ block: 'nearest' })
    inputElement?.focus()
  }

  function openCompletions(): void {
    isCompletionOpen = true
    completionIndex = 0
  }

  function complete(name: string): void {
    input = `${name} `
    completionIndex = 0
    focus()
  }

  function submit(event: SubmitEvent): void {
    event.preventDefault()
    historyIndex = -1
    if (input.trim() && !isBusy) run()
  }

  function onKeyDown(event: KeyboardEvent): void {
    const delta = { ArrowUp: -1, ArrowDown: 1 }[event.key]
    if (event.key === 'Escape') isCompletionOpen = false
    else if (event.key === 'Tab' && showCompletions) {
      event.preventDefault()
      complete(completions[completionIndex]!.name)
    } else if (delta && showCompletions && input) {
      event.preventDefault()
      completionIndex = (completionIndex + delta + completions.length) % completions.length
    } else if (delta) {
      event.preventDefault()
      const lines = consoleHistory.entries.map(({ line }) => line)
      historyIndex = Math.max(-1, Math.min(lines.length - 1, historyIndex - delta))
      input = historyIndex < 0 ? '' : lines.at(-1 - historyIndex)!
      isCompletionOpen = false
    }
  }
</script>

<form onsubmit={submit}>
  <span class="mono muted" role="status" aria-label="Connection">{prompt}</span>
  <input
    class="mono"
    bind:this={inputElement}
    bind:value={input}
    oninput={openCompletions}
    onkeydown={onKeyDown}
    role="combobox"
    aria-expanded={showCompletions}
    aria-controls="completions"
    aria-activedescendant={showCompletions ? `completions-${completionIndex}` : undefined}
    aria-autocomplete="list"
    aria-label="Command"
    placeholder="GET key"
    autocomplete="off"
    autocapitalize="off"
    spellcheck="false"
  />
  <button class="primary" disabled={isBusy}>{isBusy ? 'Waiting…' : 'Run'}</button>
</form>
<ul id="completions" role="listbox" aria-label="Commands">
  {#if showCompletions}
    {#each completions as { name, summary }, index (name)}
      <!-- svelte-ignore a11y_click_events_have_key_events -->
      <li id="completions-{index}" role="option" aria-selected={index === completionIndex} onclick={() => complete(name)}>
        <span class="mono">{name}</span> <span class="muted small">{summary}</span>
      </li>
    {/each}
  {/if}
</ul>
{#if help}<p class="small help"><span class="mono">{help.name} {help.syntax}</span><br /><span class="muted">{help.summary}</span></p>{/if}
{#if docs.data.state === 'failed'}<p class="muted small help">There are no completions: {docs.data.error}</p>{/if}

<style>
  form { display: flex; gap: 8px; align-items: center; white-space: nowrap; }
  input { flex: 1; min-width: 0; }
  ul:empty { display: none; }
  li { padding: 5px 10px; border-radius: 5px; cursor: pointer; }
  li[aria-selected='true'] { background: var(--accent-soft); }
  .help { overflow-wrap: anywhere; }
</style>
