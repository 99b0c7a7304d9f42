<!-- Sparkline without axes. Null values leave gaps. -->
<script lang="ts">
  const { values }: { values: (number | null)[] } = $props()

  const max = $derived(Math.max(...values.map((value) => value ?? 0), 1e-9))
  const path = $derived.by(() => {
    let commands = ''
    values.forEach((value, index) => {
      if (value === null) return
      const isFirst = index === 0 || values[index - 1] === null
      commands += `${isFirst ? 'M' : 'L'}${((index / Math.max(values.length - 1, 1)) * 100).toFixed(1)} ${(27 - (value / max) * 25).toFixed(1)}`
    })
    return commands
  })
</script>

<svg viewBox="0 0 100 28" preserveAspectRatio="none" aria-hidden="true"><path d={path} /></svg>

<style>
  svg { width: 100%; height: 28px; }
  path { fill: none; stroke: var(--accent); stroke-width: 1.5; vector-effect: non-scaling-stroke; stroke-linejoin: round; }
</style>
