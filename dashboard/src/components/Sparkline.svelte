<!-- Sparkline without axes. Null values leave gaps. -->
<script lang="ts">
  const { values }: { values: (number | null)[] } = $props()

  const most = $derived(Math.max(...values.map((value) => value ?? 0), 1e-9))
  const path = $derived.by(() => {
    let drawn = ''
    values.forEach((value, at) => {
      if (value === null) return
      const isFirst = at === 0 || values[at - 1] === null
      drawn += `${isFirst ? 'M' : 'L'}${((at / Math.max(values.length - 1, 1)) * 100).toFixed(1)} ${(27 - (value / most) * 25).toFixed(1)}`
    })
    return drawn
  })
</script>

<svg viewBox="0 0 100 28" preserveAspectRatio="none" aria-hidden="true"><path d={path} /></svg>

<style>
  svg { width: 100%; height: 28px; }
  path { fill: none; stroke: var(--accent); stroke-width: 1.5; vector-effect: non-scaling-stroke; stroke-linejoin: round; }
</style>
