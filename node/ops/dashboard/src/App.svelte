<!-- Applies the theme, and shows the login form or the dashboard. -->
<script lang="ts">
  import { user } from './lib/user.svelte'
  import Login from './components/Login.svelte'
  import Shell from './components/Shell.svelte'

  const THEME_STORAGE_KEY = 'quoris-theme'

  let theme = $state(localStorage.getItem(THEME_STORAGE_KEY) ?? '')

  $effect(() => {
    document.documentElement.dataset.theme = theme
    localStorage.setItem(THEME_STORAGE_KEY, theme)
  })

  function toggleTheme() {
    const isDark = theme ? theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches
    theme = isDark ? 'light' : 'dark'
  }

  const started = user.start()
</script>

{#await started}
  <p class="sr-only" role="status">Connecting to the cluster</p>
{:then}
  {#if user.name === null}<Login />{:else}<Shell {toggleTheme} />{/if}
{/await}
