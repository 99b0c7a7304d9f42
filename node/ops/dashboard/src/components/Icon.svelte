<!-- Decorative icon. Always pair it with a text label. -->
<script module lang="ts">
  const PATHS = {
    ok: 'M3 8.5l3.2 3L13 4.5',
    degraded: 'M8 2.2l6.2 11H1.8zM8 6.4v3.2M8 11.4v.2',
    broken: 'M5.2 1.8h5.6l3.4 3.4v5.6l-3.4 3.4H5.2l-3.4-3.4V5.2zM5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4',
    advice: 'M8 1.8a6.2 6.2 0 100 12.4A6.2 6.2 0 008 1.8zM8 7.4v3.8M8 4.9v.2',
    unknown: 'M8 1.8a6.2 6.2 0 100 12.4A6.2 6.2 0 008 1.8zM6.2 6.3a1.800 1.800 0 112.700 1.600c-.6.300-.9.700-.9 1.300M8 11.200v.2',
    leader: 'M2 12.5h12M2.4 10.5L1.8 4.6 5 7l3-4 3 4 3.2-2.4-.6 5.9z',
    overview: 'M2 2.5h5v5H2zM9 2.5h5v3H9zM9 7.5h5v6H9zM2 9.5h5v4H2z',
    slots: 'M2 2h3v3H2zM6.5 2h3v3h-3zM11 2h3v3h-3zM2 6.5h3v3H2zM6.5 6.5h3v3h-3zM11 6.5h3v3h-3zM2 11h3v3H2zM6.5 11h3v3h-3zM11 11h3v3h-3z',
    history: 'M2 2v12h12M4.5 10.5l3-3.5 2.5 2 3.5-5',
    events: 'M8 1.8a6.2 6.2 0 100 12.4A6.2 6.2 0 008 1.8zM8 4.5V8l2.5 1.8',
    commands: 'M2 4h12M2 8h8M2 12h5',
    keys: 'M10.5 2a3.5 3.5 0 00-3.3 4.7L2 11.900V14h2.500v-1.800h1.800v-1.800h1.500l1.500-1.500A3.500 3.500 0 1010.500 2zM11.300 4.700v.1',
    indexes: 'M7 2.200a4.800 4.800 0 100 9.600 4.800 4.800 0 000-9.600zM10.500 10.500L14 14',
    feeds: 'M2.500 2.500a11 11 0 0111 11M2.500 7a6.500 6.500 0 016.500 6.500M3.200 12.600v.2',
    'big-keys': 'M2 2.5h3v11H2zM6.5 6.5h3v7h-3zM11 10h3v3.5h-3z',
    clients: 'M5.500 7.500a2.500 2.500 0 100-5 2.500 2.500 0 000 5zM1.500 13.500c0-2.500 1.600-4 4-4s4 1.500 4 4M10.500 2.800a2.300 2.300 0 010 4.400M11.500 9.700c1.900.3 3 1.700 3 3.800',
    console: 'M2 3h12v10H2zM4.500 6l2 2-2 2M8.500 10h3',
    configuration: 'M2 4.500h7M12 4.500h2M2 11.500h2M7 11.500h7M9 3h3v3H9zM4 10h3v3H4z',
    menu: 'M2 4h12M2 8h12M2 12h12',
    close: 'M3.500 3.500l9 9M12.500 3.500l-9 9',
    theme: 'M8 2a6 6 0 100 12zM8 2a6 6 0 010 12',
    logout: 'M6.500 2.500h-4v11h4M10 5l3 3-3 3M13 8H6',
    edit: 'M2.5 13.5l.7-3.2L11 2.5 13.5 5l-7.8 7.8zM9.5 4L12 6.5',
    delete: 'M2.5 4.5h11M6 4.5v-2h4v2M4 4.5l.6 9h6.8l.6-9',
    copy: 'M5.500 5.500h8v8h-8zM10.500 5.500v-3h-8v8h3',
  }

  export type IconName = keyof typeof PATHS
</script>

<script lang="ts">
  const { name, size = 16 }: { name: IconName; size?: number } = $props()
</script>

<svg viewBox="0 0 16 16" width={size} height={size} aria-hidden="true"><path d={PATHS[name]} /></svg>

<style>
  svg {
    fill: none;
    stroke: currentColor;
    stroke-width: 1.4;
    stroke-linecap: round;
    stroke-linejoin: round;
    flex: none;
  }
</style>
