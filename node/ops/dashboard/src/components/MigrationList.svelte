<!-- Slot migration jobs with progress and pause, resume and cancel controls. -->
<script lang="ts">
  import { call } from '../lib/api'
  import type { MigrationJob } from '../lib/api-types'
  import { cluster, hasEnded } from '../lib/cluster.svelte'
  import { formatBytes, formatCount, formatDuration, formatRanges, formatTime, pluralize } from '../lib/format'
  import { user } from '../lib/user.svelte'
  import ConfirmButton from './ConfirmButton.svelte'
  import ErrorMessage from './ErrorMessage.svelte'

  /** `node` receives the commands. Any node of the cluster accepts them. */
  const { jobs, node }: { jobs: MigrationJob[]; node: string } = $props()

  let errorMessage = $state('')
  let isBusy = $state(false)

  const slotCount = (job: MigrationJob) => job.slots.reduce((sum, [first, last]) => sum + last - first + 1, 0)
  const progress = (job: MigrationJob) => (job.state === 'moved' ? 1 : Math.min(job.keys_sent / Math.max(job.keys_total, 1), 0.99))
  const STATE_LABELS: Record<string, string> = {
    streaming: 'copying keys',
    sealed: 'sealed, copying the last keys',
    paused: 'paused',
    moved: 'done',
    cancelled: 'canceled (slots stay on the source)',
  }

  function timeLeft(job: MigrationJob): string {
    const remainingBytes = (job.keys_total - job.keys_sent) * (job.bytes_sent / job.keys_sent)
    const seconds = remainingBytes / job.bytes_per_second
    return Number.isFinite(seconds) && seconds > 0 && job.state === 'streaming' ? `, ${formatDuration(Math.ceil(seconds))} left` : ''
  }

  async function controlJob(job: MigrationJob, subcommand: string) {
    isBusy = true
    try {
      await call(['CLUSTER', 'MIGRATION', subcommand, 'ID', job.id], node)
      errorMessage = ''
      await cluster.refresh()
    } catch (error) {
      errorMessage = user.handleError(error)
    }
    isBusy = false
  }
</script>

<ErrorMessage text={errorMessage} />
<ul>
  {#each jobs as job (job.id)}
    <li>
      <div class="row between">
        <span>
          <strong>{pluralize(slotCount(job), 'slot')}</strong> from shard {cluster.shardLetter(job.source)} to {cluster.shardLetter(job.dest)}
          <span class="muted small" title={formatRanges(job.slots)}>{formatRanges(job.slots).slice(0, 60)}</span>
        </span>
        {#if !hasEnded(job)}
          <span class="row">
            {#if job.state === 'paused'}
              <button disabled={isBusy} onclick={() => controlJob(job, 'RESUME')}>Resume</button>
            {:else}
              <button disabled={isBusy} onclick={() => controlJob(job, 'PAUSE')}>Pause</button>
            {/if}
            <ConfirmButton action="Cancel" subject="the migration of {pluralize(slotCount(job), 'slot')}" {isBusy} onconfirm={() => controlJob(job, 'CANCEL')} />
          </span>
        {/if}
      </div>
      {#if !hasEnded(job)}
        <progress value={progress(job)} max="1" aria-label="Progress">{Math.round(progress(job) * 100)} %</progress>
      {/if}
      <p class="muted small">
        {STATE_LABELS[job.state] ?? job.state}{#if hasEnded(job)}{` at ${formatTime(job.ended_ms)}`}{/if}:
        {formatCount(Math.min(job.keys_sent, job.keys_total))} of {pluralize(job.keys_total, 'key')}, {formatBytes(job.bytes_sent)}{timeLeft(job)}
        {#if job.attempt > 1}, attempt {job.attempt}{/if}
        {#if job.last_error}<span class="warn">{job.last_error}</span>{/if}
      </p>
    </li>
  {/each}
</ul>

<style>
  ul { display: grid; gap: 16px; }
  li { display: grid; gap: 5px; }
  progress { appearance: none; width: 100%; height: 6px; border: 0; border-radius: 3px; overflow: hidden; background: var(--sunken); }
  progress::-webkit-progress-bar { background: var(--sunken); }
  progress::-webkit-progress-value { background: var(--accent); transition: width 0.4s; }
  progress::-moz-progress-bar { background: var(--accent); }
</style>
