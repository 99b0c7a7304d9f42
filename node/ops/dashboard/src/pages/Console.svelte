<!-- Interactive console in the style of redis-cli, with completion and syntax hints. -->
<script lang="ts">
  import { tick } from 'svelte'
  import Dialog from '../components/Dialog.svelte'
  import { runOne } from '../lib/api'
  import { cluster } from '../lib/cluster.svelte'
  import { fields, items, formatReply, text, type Reply } from '../lib/reply'
  import { consoleHistory } from '../lib/console-history.svelte'
  import { consoleSession } from '../lib/console-session.svelte'

  const HISTORY_MAX = 200

  type Docs = { name: string; summary: string; syntax: string }

  let input = $state('')
  let node = $state('')
  let docs = $state.raw<Docs[]>([])
  let historyIndex = $state(-1)
  let completionIndex = $state(0)
  let isBusy = $state(false)
  let isCompletionOpen = $state(true)
  let unconfirmed = $state.raw<string[][]>([])
  let formElement: HTMLElement
  let inputElement: HTMLInputElement

  $effect(() => {
    runOne(['COMMAND', 'DOCS']).then((reply) => (docs = parseDocs(reply)), () => {})
  })

  function parseDocs(reply: Reply): Docs[] {
    return Object.entries(fields(reply)).flatMap(([name, doc]) => {
      const { summary, arguments: syntax, subcommands } = fields(doc)
      const command = { name: name.toUpperCase().replace('|', ' '), summary: text(summary), syntax: items(syntax).map(formatArgument).join(' ') }
      return subcommands ? parseDocs(subcommands) : [command]
    })
  }

  function formatArgument(argument: Reply): string {
    const { name, type, token, flags, arguments: inner } = fields(argument)
    const parts = items(inner).map(formatArgument)
    const value =
      type === 'pure-token' ? '' : type === 'oneof' ? parts.join(' | ') : type === 'block' ? parts.join(' ') : text(name)
    const all = [token ? text(token) : '', value].filter(Boolean).join(' ')
    const options = items(flags).map(text)
    const repeated = options.includes('multiple') ? `${all} …` : all
    return options.includes('optional') ? `[${repeated}]` : repeated
  }

  /** Splits a line into arguments like redis-cli: quotes allow spaces, and double quotes allow escapes. */
  function splitArgs(line: string): string[] {
    const args = line.match(/"(?:\\.|[^"\\])*"|'(?:\\'|[^'])*'|\S+/g) ?? []
    return args.map((arg) => {
      if (arg.startsWith('"') && arg.endsWith('"') && arg.length > 1) {
        const escapes: Record<string, string> = { n: '\n', r: '\r', t: '\t' }
        return arg.slice(1, -1).replace(/\\(.)/g, (_, char) => escapes[char] ?? char)
      }
      return arg.startsWith("'") && arg.endsWith("'") && arg.length > 1 ? arg.slice(1, -1).replaceAll("\\'", "'") : arg
    })
  }

  const typed = $derived(input.trimStart().toUpperCase())
  const help = $derived(docs.filter(({ name }) => typed === name || typed.startsWith(`${name} `)).at(-1))
  const completions = $derived(typed && !help ? docs.filter(({ name }) => name.startsWith(typed)).slice(0, 8) : [])
  const showCompletions = $derived(isCompletionOpen && completions.length > 0)

  function complete(name: string) {
    input = `${name} `
    completionIndex = 0
    inputElement.focus()
  }

  function submit(event: SubmitEvent) {
    event.preventDefault()
    const args = splitArgs(input)
    if (!args.length || isBusy) return
    unconfirmed = consoleSession.destructiveCommands(args)
    if (!unconfirmed.length) execute()
  }

  async function execute() {
    const line = input.trim()
    ;[isBusy, unconfirmed] = [true, []]
    let output: string
    let targetNode = node
    try {
      const result = await consoleSession.execute(splitArgs(line), node)
      ;[output, targetNode] = [formatReply(result.reply), result.node]
    } catch (error) {
      output = `(error) ${cluster.handleError(error)}`
    }
    consoleHistory.lines = [...consoleHistory.lines, { line, output, node: targetNode ? cluster.address(targetNode) : '' }].slice(-HISTORY_MAX)
    ;[input, historyIndex, isBusy] = ['', -1, false]
    await tick()
    formElement?.scrollIntoView({ block: 'nearest' })
    inputElement?.focus()
  }

  function onKeyDown(event: KeyboardEvent) {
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
      const lines = consoleHistory.lines.map(({ line }) => line)
      historyIndex = Math.max(-1, Math.min(lines.length - 1, historyIndex - delta))
      input = historyIndex < 0 ? '' : lines.at(-1 - historyIndex)!
      isCompletionOpen = false
    }
  }
</script>

<div class="stack">
  <div class="row between">
    <h1>Console</h1>
    <select bind:value={node} aria-label="Node">
      <option value="">Route by key</option>
      {#each cluster.nodes as member (member.id)}<option value={member.id}>{member.address}</option>{/each}
    </select>
  </div>
  <section class="card" aria-label="Console">
    {#if !consoleHistory.lines.length}
      <p class="muted">Commands run as <strong>{cluster.user}</strong>, with the permissions of that user. <kbd>Tab</kbd> completes, <kbd>↑</kbd> recalls earlier commands.</p>
    {/if}
    <ol role="log">
      {#each consoleHistory.lines as { line, output, node }, index (index)}
        <li>
          <p class="mono"><span class="muted prompt" aria-hidden="true">&gt;</span><strong>{line}</strong> {#if node}<span class="muted">at {node}</span>{/if}</p>
          <pre class={{ error: output.startsWith('(error)') }}>{output}</pre>
        </li>
      {/each}
    </ol>
    <form onsubmit={submit} bind:this={formElement}>
      <span class="mono muted state">db{consoleSession.db}{consoleSession.queued ? ' (TX)' : ''}</span>
      <input
        class="mono"
        bind:this={inputElement}
        bind:value={input}
        oninput={() => ((isCompletionOpen = true), (completionIndex = 0))}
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
  </section>
</div>

{#if unconfirmed.length}
  <Dialog title="Run a destructive command?" close={() => (unconfirmed = [])}>
    <pre>{unconfirmed.map((command) => command.join(' ')).join('\n')}</pre>
    <p>Database {consoleSession.db} is selected{node ? ` at ${cluster.address(node)}` : ''}. The command may be impossible to undo.</p>
    <div class="row">
      <button class="primary" onclick={execute}>Yes, run</button>
      <button onclick={() => (unconfirmed = [])}>No</button>
    </div>
  </Dialog>
{/if}

<style>
  .state { align-self: center; white-space: nowrap; }
  .card { display: grid; gap: 10px; grid-template-columns: minmax(0, 1fr); }
  .prompt { margin-right: 0.6em; }
  ol { display: grid; gap: 10px; }
  ol:empty, ul:empty { display: none; }
  pre { margin: 2px 0 0; white-space: pre-wrap; overflow-wrap: anywhere; max-height: 420px; overflow-y: auto; }
  form { display: flex; gap: 8px; }
  input { flex: 1; min-width: 0; }
  ul li { padding: 5px 10px; border-radius: 5px; cursor: pointer; }
  ul li[aria-selected='true'] { background: var(--accent-soft); }
  .help { overflow-wrap: anywhere; }
</style>
