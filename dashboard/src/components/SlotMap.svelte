<!-- Draws the 16384 slots as a 128 by 128 grid, in slot order. -->
<script lang="ts">
  import { letter } from '../lib/format'
  import { SLOTS } from '../lib/slots'

  const SIDE = 128

  type Props = {
    /** Index of the shard that owns each slot, or -1. */
    owners: Int16Array
    /** Intensity from 0 to 1 for each slot, or null to color by owner. */
    heat: Float32Array | null
    moving: Set<number>
    slot: number
    describe: (slot: number) => string
  }
  let { owners, heat, moving, slot = $bindable(), describe }: Props = $props()

  let canvas: HTMLCanvasElement
  let width = $state(0)
  /** Incremented on a theme change to trigger a redraw. */
  let theme = $state(0)

  $effect(() => {
    const onThemeChange = () => theme++
    const observer = new MutationObserver(onThemeChange)
    observer.observe(document.documentElement, { attributeFilter: ['data-theme'] })
    const system = matchMedia('(prefers-color-scheme: dark)')
    system.addEventListener('change', onThemeChange)
    return () => (observer.disconnect(), system.removeEventListener('change', onThemeChange))
  })

  $effect(() => {
    void theme
    const scale = devicePixelRatio || 1
    const size = (canvas.width = canvas.height = Math.max(SIDE, Math.round(width * scale)))
    const cell = size / SIDE
    const edge = (at: number) => Math.round(at * cell)
    const context = canvas.getContext('2d')!
    const style = getComputedStyle(canvas)
    const [accent, ground, highlight, text] = [style.color, style.backgroundColor, style.outlineColor, style.caretColor]
    const gap = cell > 3.5 && heat ? 1 : 0
    context.fillStyle = ground
    context.fillRect(0, 0, size, size)
    const count = Math.max(...owners) + 1
    for (let at = 0; at < SLOTS; at++) {
      const owner = owners[at]!
      const isUnassigned = owner < 0
      // Adjacent shards are distinguished by shade and by their letter.
      const shade = count > 1 ? 0.22 + 0.6 * ((owner % 4) / Math.min(count - 1, 3)) : 0.4
      context.globalAlpha = isUnassigned ? 1 : heat ? 0.07 + 0.93 * heat[at]! : shade
      context.fillStyle = isUnassigned || moving.has(at) ? highlight : accent
      const [column, row] = [at % SIDE, Math.floor(at / SIDE)]
      const [left, top] = [edge(column), edge(row)]
      context.fillRect(left, top, edge(column + 1) - left - gap, edge(row + 1) - top - gap)
    }
    context.globalAlpha = 1
    if (!heat) {
      const spots = labelRows(owners)
      context.font = `600 ${cell * 7}px ${style.fontFamily}`
      context.textAlign = 'center'
      context.textBaseline = 'middle'
      for (const [owner, row] of spots) {
        context.fillStyle = ground
        context.beginPath()
        context.arc(size / 2, row * cell, cell * 6, 0, 7)
        context.fill()
        context.fillStyle = text
        context.fillText(letter(owner), size / 2, (row + 0.4) * cell)
      }
    }
    context.strokeStyle = text
    context.lineWidth = Math.max(2, cell / 3)
    context.strokeRect((slot % SIDE) * cell - 1, Math.floor(slot / SIDE) * cell - 1, cell + 1, cell + 1)
  })

  /** Returns the row for each shard's letter: the middle of its longest slot range, if that is large enough. */
  function labelRows(owners: Int16Array): Map<number, number> {
    const runs = new Map<number, [number, number]>()
    let begin = 0
    for (let at = 1; at <= SLOTS; at++) {
      if (at < SLOTS && owners[at] === owners[begin]) continue
      const [first, last] = runs.get(owners[begin]!) ?? [0, 0]
      if (at - begin > last - first && at - begin > SIDE * 12) runs.set(owners[begin]!, [begin, at])
      begin = at
    }
    return new Map([...runs].filter(([owner]) => owner >= 0).map(([owner, [first, last]]) => [owner, (first + last) / 2 / SIDE]))
  }

  function point(event: PointerEvent) {
    const box = canvas.getBoundingClientRect()
    const place = (at: number, size: number) => Math.min(SIDE - 1, Math.max(0, Math.floor((at / size) * SIDE)))
    slot = place(event.clientY - box.top, box.height) * SIDE + place(event.clientX - box.left, box.width)
  }

  const STEPS: Record<string, number> = {
    ArrowLeft: -1, ArrowRight: 1, ArrowUp: -SIDE, ArrowDown: SIDE, PageUp: -SIDE * 8, PageDown: SIDE * 8, Home: -SLOTS, End: SLOTS,
  }
  function step(event: KeyboardEvent) {
    const by = STEPS[event.key]
    if (by === undefined) return
    event.preventDefault()
    slot = Math.min(SLOTS - 1, Math.max(0, slot + by))
  }
</script>

<div bind:clientWidth={width}>
  <canvas
    bind:this={canvas}
    role="slider"
    tabindex="0"
    aria-label="Slot"
    aria-valuemin="0"
    aria-valuemax={SLOTS - 1}
    aria-valuenow={slot}
    aria-valuetext={describe(slot)}
    onpointermove={point}
    onpointerdown={point}
    onkeydown={step}
  ></canvas>
</div>

<style>
  canvas {
    display: block;
    width: 100%;
    aspect-ratio: 1;
    /* The canvas code reads its palette from these properties. */
    color: var(--accent);
    background-color: var(--surface);
    outline-color: var(--warn);
    caret-color: var(--text);
    cursor: crosshair;
  }
</style>
