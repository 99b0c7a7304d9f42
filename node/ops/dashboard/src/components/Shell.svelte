<!-- Navigation, current user and cluster health around the current page. -->
<script lang="ts">
  import { cluster } from '../lib/cluster.svelte'
  import { formatTime } from '../lib/format'
  import { route } from '../lib/route.svelte'
  import { user } from '../lib/user.svelte'
  import Icon, { type IconName } from './Icon.svelte'
  import BigKeys from '../pages/BigKeys.svelte'
  import Clients from '../pages/Clients.svelte'
  import Commands from '../pages/Commands.svelte'
  import Configuration from '../pages/Configuration.svelte'
  import Console from '../pages/Console.svelte'
  import Events from '../pages/Events.svelte'
  import Feeds from '../pages/Feeds.svelte'
  import History from '../pages/History.svelte'
  import Indexes from '../pages/Indexes.svelte'
  import Keys from '../pages/Keys.svelte'
  import Overview from '../pages/Overview.svelte'
  import Slots from '../pages/Slots.svelte'

  const PAGES = {
    overview: ['Overview', Overview],
    keys: ['Keys', Keys],
    indexes: ['Indexes', Indexes],
    feeds: ['Feeds', Feeds],
    slots: ['Slots', Slots],
    history: ['History', History],
    events: ['Events', Events],
    commands: ['Commands', Commands],
    'big-keys': ['Big keys', BigKeys],
    clients: ['Clients', Clients],
    console: ['Console', Console],
    configuration: ['Configuration', Configuration],
  } as const

  const HEALTH_LABELS = {
    ok: 'Healthy',
    degraded: 'Degraded',
    broken: 'Unavailable',
    unknown: 'State unknown',
  }

  const { toggleTheme }: { toggleTheme: () => void } = $props()

  let isMenuOpen = $state(false)
  let isVisible = $state(!document.hidden)

  cluster.start()

  const page = $derived(Object.hasOwn(PAGES, route.page) ? (route.page as keyof typeof PAGES) : 'overview')
  const Page = $derived(PAGES[page][1])
  const data = $derived(cluster.data)
  /** A missing permission is reported only by the pages that need the status. */
  const connectionError = $derived('error' in data && !data.error.includes('NOPERM') ? data.error : '')

  $effect(() => {
    // A hidden page does not poll.
    const health = isVisible ? ` · ${HEALTH_LABELS[cluster.health]}` : ''
    document.title = `${PAGES[page][0]}${health} · Quoris`
  })

  const toSentence = (text: string) => text[0]!.toUpperCase() + text.slice(1).replace(/\.?$/, '.')

  function onVisibilityChange() {
    isVisible = !document.hidden
    if (isVisible) cluster.refresh()
  }

  function skipToContent(event: MouseEvent) {
    event.preventDefault()
    document.getElementById('content')?.focus()
  }
</script>

<svelte:document onvisibilitychange={onVisibilityChange} />

<a class="skip" href="#content" onclick={skipToContent}>Skip to content</a>
<header>
  <a class="brand" href="#/overview">
    <svg viewBox="0 0 16 16" width="20" height="20" aria-hidden="true"><path d="M8 1l6 3.500v7L8 15l-6-3.500v-7z" /></svg>
    Quoris
  </a>
  <a class="state {cluster.health}" href="#/overview"><Icon name={cluster.health} size={14} />{HEALTH_LABELS[cluster.health]}</a>
  <button class="plain menu" aria-expanded={isMenuOpen} aria-controls="pages" onclick={() => (isMenuOpen = !isMenuOpen)}>
    <Icon name={isMenuOpen ? 'close' : 'menu'} /><span class="sr-only">Pages</span>
  </button>
</header>
<nav id="pages" class={{ open: isMenuOpen }} aria-label="Pages">
  <ul>
    {#each Object.entries(PAGES) as [name, [title]] (name)}
      <li>
        <a href="#/{name}" aria-current={name === page ? 'page' : undefined} onclick={() => (isMenuOpen = false)}>
          <Icon name={name as IconName} />{title}
        </a>
      </li>
    {/each}
  </ul>
  <div class="footer">
    <button class="plain" onclick={toggleTheme}><Icon name="theme" />Toggle theme</button>
    <button class="plain" onclick={() => user.logout()}><Icon name="logout" />Log out {user.name}</button>
  </div>
</nav>
<main id="content" tabindex="-1">
  {#if connectionError}
    <p class="error-banner" role="alert">
      <Icon name="broken" />
      <span>
        {toSentence(connectionError)}
        {#if data.state === 'stale'}The cluster state was last known at {formatTime(data.at)}.{/if}
      </span>
    </p>
  {/if}
  <Page />
</main>

<style>
  :global(#app) {
    display: grid;
    grid-template: auto 1fr / 208px minmax(0, 1fr);
    min-height: 100vh;
  }
  header {
    grid-row: 1;
    padding: 16px 12px 8px 16px;
    display: flex;
    flex-direction: column;
    gap: 14px;
  }
  .brand {
    display: flex;
    gap: 8px;
    align-items: center;
    font-weight: 650;
    font-size: 16px;
    letter-spacing: -0.01em;
    color: inherit;
    text-decoration: none;
  }
  .brand path { fill: var(--accent); }
  .state {
    display: flex;
    gap: 7px;
    align-items: center;
    padding: 5px 10px;
    border-radius: 6px;
    font-size: 13px;
    font-weight: 560;
    text-decoration: none;
    color: var(--accent);
    background: var(--accent-soft);
  }
  .state.unknown { color: var(--muted); background: var(--sunken); }
  .state.degraded { color: var(--warn); background: var(--warn-soft); }
  .state.broken { color: var(--error); background: var(--error-soft); }
  .menu { display: none; }
  nav {
    grid-row: 2;
    padding: 0 12px 12px;
    display: flex;
    flex-direction: column;
    justify-content: space-between;
    position: sticky;
    top: 0;
    max-height: calc(100vh - 100px);
  }
  nav ul { display: grid; gap: 1px; }
  nav a, nav button {
    display: flex;
    justify-content: flex-start;
    gap: 10px;
    align-items: center;
    width: 100%;
    padding: 6px 10px;
    border-radius: 6px;
    color: var(--muted);
    text-decoration: none;
    font-weight: 500;
  }
  nav a:hover { background: var(--sunken); }
  nav a[aria-current] { background: var(--sunken); color: var(--text); font-weight: 600; }
  main {
    grid-area: 1 / 2 / 3 / 3;
    padding: 20px 28px 40px;
    border-left: 1px solid var(--line);
    max-width: 1360px;
    outline: none;
  }
  .error-banner {
    display: flex;
    gap: 10px;
    align-items: center;
    padding: 10px 14px;
    margin-bottom: 16px;
    border-radius: var(--radius);
    color: var(--error);
    background: var(--error-soft);
  }
  .skip { position: absolute; left: -999px; }
  .skip:focus { left: 12px; top: 8px; z-index: 3; background: var(--surface); padding: 6px 10px; }

  @media (max-width: 820px) {
    :global(#app) { display: block; }
    header {
      flex-direction: row;
      align-items: center;
      padding: 8px 12px;
      border-bottom: 1px solid var(--line);
      background: var(--page);
      position: sticky;
      top: 0;
      z-index: 2;
    }
    .state { margin-left: auto; }
    .menu { display: inline-flex; padding: 5px 9px; }
    nav { display: none; position: static; max-height: none; border-bottom: 1px solid var(--line); padding: 8px 12px; }
    nav.open { display: block; }
    nav a, nav button { padding: 10px; }
    .footer { border-top: 1px solid var(--line); margin-top: 8px; padding-top: 8px; }
    main { padding: 16px 14px 32px; border: 0; }
  }
</style>
