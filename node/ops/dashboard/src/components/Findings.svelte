<!-- Diagnostic findings, most severe first, each with its suggested fix. -->
<script lang="ts">
  import type { Finding } from '../lib/api-types'
  import Icon from './Icon.svelte'

  const { findings }: { findings: Finding[] } = $props()
  const SEVERITY_LABELS = { broken: 'Broken', degraded: 'Degraded', advice: 'Advice' }
</script>

<ul>
  {#each findings as finding (finding.text)}
    <li class={finding.severity}>
      <details>
        <summary>
          <Icon name={finding.severity} />
          <span class="sr-only">{SEVERITY_LABELS[finding.severity]}:</span>
          <span>{finding.text}</span>
        </summary>
        <p>{finding.explanation}</p>
        {#if finding.command}<code>{finding.command}</code>{/if}
      </details>
    </li>
  {/each}
</ul>

<style>
  ul { display: grid; gap: 6px; }
  li { border-radius: 6px; background: var(--sunken); }
  li.degraded { background: var(--warn-soft); }
  li.broken { background: var(--error-soft); }
  summary { display: flex; gap: 9px; padding: 8px 12px; cursor: pointer; list-style: none; align-items: center; font-weight: 520; }
  summary::after { content: 'Suggested fix'; margin-left: auto; color: var(--muted); font-weight: 400; font-size: 12.5px; white-space: nowrap; }
  summary::-webkit-details-marker { display: none; }
  details[open] summary::after { content: 'Less'; }
  .degraded summary :global(svg) { color: var(--warn); }
  .broken summary :global(svg) { color: var(--error); }
  p { padding: 0 12px 10px 37px; max-width: 76ch; }
  code { display: block; margin: 0 12px 12px 37px; padding: 7px 10px; background: var(--surface); border-radius: 5px; overflow-x: auto; white-space: pre; }
</style>
