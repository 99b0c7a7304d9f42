<!-- Time-series chart. All charts on a page share one hover position. -->
<script module lang="ts">
  const hover = $state<{ at: number | null }>({ at: null })

  export type Line = { name: string; values: (number | null)[] }
  export type Mark = { at: number; text: string }
</script>

<script lang="ts">
  import { clock, day } from '../lib/format'

  type Props = {
    title: string
    times: number[]
    lines: Line[]
    format: (value: number) => string
    /** Upper limit of the y axis. Defaults to the highest value, rounded up. */
    top?: number
    /** 1024 for bytes. */
    base?: number
    marks?: Mark[]
  }
  const { title, times, lines, format, top, base = 10, marks = [] }: Props = $props()

  const HEIGHT = 128
  let width = $state(400)

  const [first, last] = $derived([times[0] ?? 0, times.at(-1) ?? 1])
  const highest = $derived(Math.max(...lines.flatMap((line) => line.values.map((value) => value ?? 0))))
  const ceiling = $derived(top ?? round(highest))
  const x = (at: number) => ((at - first) / Math.max(last - first, 1)) * width
  const y = (value: number) => HEIGHT - (value / ceiling) * (HEIGHT - 6)

  /** Rounds up to a convenient axis limit. */
  function round(value: number): number {
    if (value <= 0) return 1
    const unit = base ** Math.floor(Math.log(value) / Math.log(base) + 1e-9)
    const power = unit * 10 ** Math.floor(Math.log10(value / unit) + 1e-9)
    return [1, 1.5, 2, 3, 4, 5, 6, 8, 10].find((step) => step * power >= value * 0.999)! * power
  }

  function draw(values: (number | null)[], isArea = false): string {
    let path = ''
    let segmentStart: number | null = null
    values.forEach((value, at) => {
      if (value === null) {
        if (isArea && segmentStart !== null) path += `V${HEIGHT}H${x(segmentStart).toFixed(1)}Z`
        segmentStart = null
        return
      }
      path += `${segmentStart === null ? 'M' : 'L'}${x(times[at]!).toFixed(1)} ${y(value).toFixed(1)}`
      segmentStart ??= times[at]!
    })
    return isArea && segmentStart !== null ? `${path}V${HEIGHT}H${x(segmentStart).toFixed(1)}Z` : path
  }

  const place = $derived.by(() => {
    if (hover.at === null || !times.length) return null
    const at = times.findIndex((time) => time >= hover.at!)
    return at < 0 ? null : at
  })
  const value = (line: Line) => (place === null ? line.values.findLast((it) => it !== null) : line.values[place]) ?? null
  const when = $derived.by(() => {
    if (place === null) return ''
    const at = times[place]!
    return last - first > 86400e3 ? `${day(at)}, ${clock(at).slice(0, 5)}` : clock(at)
  })
  const ticks = $derived.by(() => {
    const count = width < 420 ? 3 : 5
    return Array.from({ length: count }, (_, at) => first + ((last - first) * (at + 0.5)) / count)
  })
  const tick = (at: number) =>
    last - first > 2 * 86400e3 ? new Date(at).toLocaleDateString('en-GB', { weekday: 'short', day: 'numeric' }) : clock(at).slice(0, 5)

  function point(event: PointerEvent) {
    const box = (event.currentTarget as Element).getBoundingClientRect()
    hover.at = first + ((event.clientX - box.left) / box.width) * (last - first)
  }
</script>

<figure class="card">
  <figcaption>
    <h2>{title}</h2>
    <span class="small muted">{when}</span>
    <ul>
      {#each lines as line, at (line.name)}
        <li class="line{at}">
          {#if lines.length > 1}<i aria-hidden="true"></i><span class="muted small">{line.name}</span>{/if}
          <strong>{value(line) === null ? '–' : format(value(line)!)}</strong>
        </li>
      {/each}
    </ul>
  </figcaption>
  <div class="plot" bind:clientWidth={width}>
    <span class="most small muted">{format(ceiling)}</span>
    <svg
      viewBox="0 0 {width} {HEIGHT}"
      height={HEIGHT}
      role="img"
      aria-label="{title}: maximum {format(highest)}"
      onpointermove={point}
      onpointerleave={() => (hover.at = null)}
    >
      {#each [0.5, 1] as part (part)}<line class="grid" x2={width} y1={y(ceiling * part)} y2={y(ceiling * part)} />{/each}
      <line class="ground" x2={width} y1={HEIGHT - 0.5} y2={HEIGHT - 0.5} />
      {#each marks as mark (mark.at + mark.text)}
        {#if mark.at > first && mark.at < last}
          <line class="mark" x1={x(mark.at)} x2={x(mark.at)} y2={HEIGHT}><title>{clock(mark.at)} {mark.text}</title></line>
        {/if}
      {/each}
      {#if lines.length === 1}<path class="area" d={draw(lines[0]!.values, true)} />{/if}
      {#each lines as line, at (line.name)}<path class="curve line{at}" d={draw(line.values)} />{/each}
      {#if place !== null}<line class="pointer" x1={x(times[place]!)} x2={x(times[place]!)} y2={HEIGHT} />{/if}
    </svg>
    <div class="ticks small muted" aria-hidden="true">{#each ticks as at (at)}<span>{tick(at)}</span>{/each}</div>
  </div>
</figure>

<style>
  figure { margin: 0; padding: 14px 16px 10px; }
  figcaption { display: flex; gap: 10px; align-items: baseline; flex-wrap: wrap; min-height: 25px; }
  ul { display: flex; gap: 14px; margin-left: auto; }
  li { display: flex; gap: 6px; align-items: baseline; }
  li i { width: 14px; border-top: 2px solid var(--accent); align-self: center; }
  li.line1 i { border-top-style: dashed; }
  li.line2 i { border-top-style: dotted; }
  .plot { position: relative; margin-top: 6px; }
  .most { position: absolute; top: 6px; left: 0; background: var(--surface); padding-right: 4px; pointer-events: none; }
  svg { width: 100%; touch-action: pan-y; }
  path { fill: none; }
  .curve { stroke: var(--accent); stroke-width: 1.6; stroke-linejoin: round; }
  .curve.line1 { stroke-dasharray: 5 3; }
  .curve.line2 { stroke-dasharray: 1.5 3; stroke-linecap: round; }
  .area { fill: var(--accent); opacity: 0.1; }
  .grid, .ground { stroke: var(--line); }
  .grid { stroke-dasharray: 2 4; }
  .mark { stroke: var(--bad); stroke-width: 1.5; stroke-dasharray: 4 3; }
  .pointer { stroke: var(--muted); }
  .ticks { display: flex; justify-content: space-around; padding-top: 4px; }
</style>
