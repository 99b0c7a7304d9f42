<!-- Time-series chart. All charts on a page share one hover position. -->
<script module lang="ts">
  const hover = $state<{ at: number | null }>({ at: null })

  export type Line = { name: string; values: (number | null)[] }
  export type Mark = { at: number; text: string }
</script>

<script lang="ts">
  import type { Snippet } from 'svelte'
  import { formatDate, formatTime } from '../lib/format'

  type Props = {
    title: string
    times: number[]
    lines: Line[]
    format: (value: number) => string
    /** Upper limit of the y axis. Defaults to the highest value, rounded up. */
    yMax?: number
    /** 1024 for bytes. */
    base?: number
    marks?: Mark[]
    /** For each time, whether its values lack some nodes. */
    incomplete?: boolean[]
    /** It takes a whole row of its grid. */
    isWide?: boolean
    /** How to read the chart. */
    children?: Snippet
  }
  const { title, times, lines, format, yMax, base = 10, marks = [], incomplete = [], isWide = false, children }: Props = $props()

  const HEIGHT = 128
  let width = $state(400)

  const [first, last] = $derived([times[0] ?? 0, times.at(-1) ?? 1])
  const highest = $derived(Math.max(...lines.flatMap((line) => line.values.map((value) => value ?? 0))))
  const axisMax = $derived(yMax ?? roundAxisMax(highest))
  const x = (at: number) => ((at - first) / Math.max(last - first, 1)) * width
  const y = (value: number) => HEIGHT - (value / axisMax) * (HEIGHT - 6)

  /** Rounds up to a convenient axis limit. */
  function roundAxisMax(value: number): number {
    if (value <= 0) return 1
    const unit = base ** Math.floor(Math.log(value) / Math.log(base) + 1e-9)
    const power = unit * 10 ** Math.floor(Math.log10(value / unit) + 1e-9)
    return [1, 1.5, 2, 3, 4, 5, 6, 8, 10].find((step) => step * power >= value * 0.999)! * power
  }

  function svgPath(values: (number | null)[], isArea = false): string {
    let path = ''
    let segmentStart: number | null = null
    values.forEach((value, index) => {
      if (value === null) {
        if (isArea && segmentStart !== null) path += `V${HEIGHT}H${x(segmentStart).toFixed(1)}Z`
        segmentStart = null
        return
      }
      path += `${segmentStart === null ? 'M' : 'L'}${x(times[index]!).toFixed(1)} ${y(value).toFixed(1)}`
      segmentStart ??= times[index]!
    })
    return isArea && segmentStart !== null ? `${path}V${HEIGHT}H${x(segmentStart).toFixed(1)}Z` : path
  }

  const hoverIndex = $derived.by(() => {
    if (hover.at === null || !times.length) return null
    const index = times.findIndex((time) => time >= hover.at!)
    return index < 0 ? null : index
  })
  const legendIndex = $derived(hoverIndex ?? times.length - 1)
  const legendValue = (line: Line) => line.values[legendIndex] ?? null
  const incompletePath = $derived.by(() => {
    const stepWidth = width / Math.max(times.length - 1, 1)
    const band = (at: number) => `M${x(at) - stepWidth / 2} 0h${stepWidth}V${HEIGHT}h${-stepWidth}Z`
    return times.filter((_, index) => incomplete[index]).map(band).join('')
  })
  const hoverLabel = $derived.by(() => {
    if (hoverIndex === null) return ''
    const at = times[hoverIndex]!
    return last - first > 86400e3 ? `${formatDate(at)}, ${formatTime(at).slice(0, 5)}` : formatTime(at)
  })
  const ticks = $derived.by(() => {
    const count = width < 420 ? 3 : 5
    return Array.from({ length: count }, (_, index) => first + ((last - first) * (index + 0.5)) / count)
  })
  const formatTick = (at: number) =>
    last - first > 2 * 86400e3 ? new Date(at).toLocaleDateString('en-GB', { weekday: 'short', day: 'numeric' }) : formatTime(at).slice(0, last - first > 3600e3 ? 5 : 8)

  function onPointerMove(event: PointerEvent) {
    const box = (event.currentTarget as Element).getBoundingClientRect()
    hover.at = first + ((event.clientX - box.left) / box.width) * (last - first)
  }
</script>

<figure class={['card', isWide && 'wide']}>
  <figcaption>
    <h2>{title}</h2>
    <span class="small muted">{hoverLabel}</span>
    {#if incomplete[legendIndex]}<span class="small warn">Incomplete</span>{/if}
    <ul>
      {#each lines as line, index (line.name)}
        <li class="line{index}">
          {#if lines.length > 1}<i aria-hidden="true"></i><span class="muted small">{line.name}</span>{/if}
          <strong>{legendValue(line) === null ? '–' : format(legendValue(line)!)}</strong>
        </li>
      {/each}
    </ul>
  </figcaption>
  <div class="plot" bind:clientWidth={width}>
    <span class="axis-max small muted">{format(axisMax)}</span>
    <svg
      viewBox="0 0 {width} {HEIGHT}"
      height={HEIGHT}
      role="img"
      aria-label="{title}: maximum {format(highest)}"
      onpointermove={onPointerMove}
      onpointerleave={() => (hover.at = null)}
    >
      <path class="incomplete" d={incompletePath} />
      {#each [0.5, 1] as fraction (fraction)}<line class="grid" x2={width} y1={y(axisMax * fraction)} y2={y(axisMax * fraction)} />{/each}
      <line class="axis" x2={width} y1={HEIGHT - 0.5} y2={HEIGHT - 0.5} />
      {#each marks as mark, index (index)}
        {#if mark.at > first && mark.at < last}
          <line class="mark" x1={x(mark.at)} x2={x(mark.at)} y2={HEIGHT}><title>{formatTime(mark.at)} {mark.text}</title></line>
        {/if}
      {/each}
      {#if lines.length === 1}<path class="area" d={svgPath(lines[0]!.values, true)} />{/if}
      {#each lines as line, index (line.name)}<path class="curve line{index}" d={svgPath(line.values)} />{/each}
      {#if hoverIndex !== null}<line class="pointer" x1={x(times[hoverIndex]!)} x2={x(times[hoverIndex]!)} y2={HEIGHT} />{/if}
    </svg>
    <div class="ticks small muted" aria-hidden="true">{#each ticks as at (at)}<span>{formatTick(at)}</span>{/each}</div>
  </div>
  {#if children}<p class="muted small">{@render children()}</p>{/if}
</figure>

<style>
  figure { margin: 0; padding: 14px 16px 10px; }
  figcaption { display: flex; gap: 10px; align-items: baseline; flex-wrap: wrap; min-height: 25px; }
  ul { display: flex; flex-wrap: wrap; gap: 0 14px; margin-left: auto; }
  li { display: flex; gap: 6px; align-items: baseline; }
  li i { width: 14px; border-top: 2px solid var(--stroke); align-self: center; }
  li.line1 i, li.line3 i { border-top-style: dashed; }
  li.line2 i, li.line4 i { border-top-style: dotted; }
  figure { --stroke: var(--accent); }
  .line3 { --stroke: var(--warn); }
  .line4 { --stroke: var(--text); }
  .wide { grid-column: 1 / -1; }
  .plot { position: relative; margin-top: 6px; }
  .axis-max { position: absolute; top: 6px; left: 0; background: var(--surface); padding-right: 4px; pointer-events: none; }
  svg { width: 100%; touch-action: pan-y; }
  path { fill: none; }
  .curve { stroke: var(--stroke); stroke-width: 1.6; stroke-linejoin: round; }
  .curve.line1, .curve.line3 { stroke-dasharray: 5 3; }
  .curve.line2, .curve.line4 { stroke-dasharray: 1.5 3; stroke-linecap: round; }
  .incomplete { fill: var(--warn-soft); }
  .area { fill: var(--accent); opacity: 0.1; }
  .grid, .axis { stroke: var(--line); }
  .grid { stroke-dasharray: 2 4; }
  .mark { stroke: var(--error); stroke-width: 1.5; stroke-dasharray: 4 3; }
  .pointer { stroke: var(--muted); }
  .ticks { display: flex; justify-content: space-around; padding-top: 4px; }
</style>
