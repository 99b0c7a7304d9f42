<!-- Login form for an ACL user. -->
<script lang="ts">
  import { ApiError } from '../lib/api'
  import { user } from '../lib/user.svelte'

  let name = $state('')
  let password = $state('')
  let errorMessage = $state('')
  let isBusy = $state(false)

  async function submit(event: SubmitEvent) {
    event.preventDefault()
    isBusy = true
    errorMessage = ''
    try {
      await user.login(name, password)
    } catch (cause) {
      const isAuthError = cause instanceof ApiError && cause.kind === 'session'
      errorMessage = isAuthError ? 'Invalid user name or password.' : (cause as Error).message
    }
    isBusy = false
  }
</script>

<main>
  <form class="card" onsubmit={submit}>
    <h1>
      <svg viewBox="0 0 16 16" width="24" height="24" aria-hidden="true"><path d="M8 1l6 3.500v7L8 15l-6-3.500v-7z" /></svg>
      Quoris
    </h1>
    {#if user.notice}<p role="status">{user.notice}</p>{/if}
    <label>User <input bind:value={name} autocomplete="username" placeholder="default" /></label>
    <!-- svelte-ignore a11y_autofocus -->
    <label>Password <input type="password" bind:value={password} autocomplete="current-password" autofocus /></label>
    {#if errorMessage}<p class="error" role="alert">{errorMessage}</p>{/if}
    <button class="primary" disabled={isBusy}>Log in</button>
    <p class="muted small">Log in as an ACL user of the cluster. The dashboard has the permissions of that user.</p>
  </form>
</main>

<style>
  main { grid-column: 1 / -1; grid-row: 1 / -1; display: grid; place-items: center; min-height: 100vh; padding: 16px; }
  form { display: grid; gap: 14px; width: min(360px, 100%); padding: 28px; }
  h1 { display: flex; gap: 10px; align-items: center; }
  path { fill: var(--accent); }
  label { display: grid; gap: 4px; font-weight: 520; }
  .primary { min-height: 38px; }
</style>
