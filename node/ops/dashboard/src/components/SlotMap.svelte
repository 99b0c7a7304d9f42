<!-- Draws the 16384 slots as a 128 by 128 grid, in slot order. -->
<script lang="ts">
  import { shardLetter } from '../lib/format'
  import { SLOTS } from '../lib/slots'

  const SIDE = 128

  type Props = {
    /** Index of the shard that owns each slot, or -1. */
    owners: Int16Array
    /** Intensity from 0 to 1 for each slot, or NaN if it is unknown. Null colors by owner. */
    heat: Float32Array | null
    migrating: Set<number>
    slot: number
    describe: (slot: number) => string
    onselect: (slot: number) => void
    /** Receives undefined when the pointer leaves the map. */
    onhover: (slot: number | undefined) => void
  }
  const { owners, heat, migrating, slot, describe, onselect, onhover }: Props = $props()

  let canvas: HTMLCanvasElement
  let width = $state(0)
  /** Incremented on a theme change to trigger a redraw. */
  let themeVersion = $state(0)

  $effect(() => {
    const onThemeChange = () => themeVersion++
    const observer = new MutationObserver(onThemeChange)
    observer.observe(document.documentElement, { attributeFilter: ['data-theme'] })
    const system = matchMedia('(prefers-color-scheme: dark)')
    system.addEventListener('change', onThemeChange)
    return () => (observer.disconnect(), system.removeEventListener('change', onThemeChange))
  })

  $effect(() => {
    void themeVersion
    const scale = devicePixelRatio || 1
    const size = (canvas.width = canvas.height = Math.max(SIDE, Math.round(width * scale)))
    const cell = size / SIDE
    const edge = (index: number) => Math.round(index * cell)
    const context = canvas.getContext('2d')!
    const style = getComputedStyle(canvas)
    const [accent, background, highlight, text] = [style.color, style.backgroundColor, style.outlineColor, style.caretColor]
    const gap = cell > 3.5 && heat ? 1 : 0
    context.fillStyle = background
    context.fillRect(0, 0, size, size)
    const shardCount = Math.max(...owners) + 1
    for (let index = 0; index < SLOTS; index++) {
      const owner = owners[index]!
      const isUnassigned = owner < 0
      const isUnknown = Number.isNaN(heat?.[index])
      // Adjacent shards are distinguished by shade and by their letter.
      const shade = shardCount > 1 ? 0.22 + 0.6 * ((owner % 4) / Math.min(shardCount - 1, 3)) : 0.4
      context.globalAlpha = isUnassigned ? 1 : isUnknown ? 0.3 : heat ? 0.07 + 0.93 * heat[index]! : shade
      context.fillStyle = isUnassigned || migrating.has(index) ? highlight : isUnknown ? text : accent
      const [column, row] = [index % SIDE, Math.floor(index / SIDE)]
      const [left, top] = [edge(column), edge(row)]
      context.fillRect(left, top, edge(column + 1) - left - gap, edge(row + 1) - top - gap)
    }
    context.globalAlpha = 1
    if (!heat) {
      const labels = labelRows(owners)
      context.font = `600 ${cell * 7}px ${style.fontFamily}`
      context.textAlign = 'center'
      context.textBaseline = 'middle'
      for (const [owner, row] of labels) {
        context.fillStyle = background
        context.beginPath()
        context.arc(size / 2, row * cell, cell * 6, 0, 7)
        context.fill()
        context.fillStyle = text
        context.fillText(shardLetter(owner), size / 2, (row + 0.4) * cell)
      }
    }
    context.strokeStyle = text
    context.lineWidth = Math.max(2, cell / 3)
    context.strokeRect((slot % SIDE) * cell - 1, Math.floor(slot / SIDE) * cell - 1, cell + 1, cell + 1)
  })

  /** Returns the row for each shard's letter: the middle of its longest slot range, if that is large enough. */
  function labelRows(owners: Int16Array): [owner: number, row: number][] {
    const runs: Record<number, [number, number]> = {}
    let begin = 0
    for (let index = 1; index <= SLOTS; index++) {
      if (index < SLOTS && owners[index] === owners[begin]) continue
      const [first, last] = runs[owners[begin]!] ?? [0, 0]
      if (index - begin > last - first && index - begin > SIDE * 12) runs[owners[begin]!] = [begin, index]
      begin = index
    }
    delete runs[-1]
    return Object.entries(runs).map(([owner, [first, last]]) => [Number(owner), (first + last) / 2 / SIDE])
  }

  function slotAt(event: PointerEvent): number {
    const box = canvas.getBoundingClientRect()
    const cellIndex = (offset: number, size: number) => Math.min(SIDE - 1, Math.max(0, Math.floor((offset / size) * SIDE)))
    return cellIndex(event.clientY - box.top, box.height) * SIDE + cellIndex(event.clientX - box.left, box.width)
  }

  const KEY_STEPS: Record<string, number> = {
    ArrowLeft: -1, ArrowRight: 1, ArrowUp: -SIDE, ArrowDown: SIDE, PageUp: -SIDE * 8, PageDown: SIDE * 8, Home: -SLOTS, End: SLOTS,
  }
  function onKeyDown(event: KeyboardEvent) {
    const delta = KEY_STEPS[event.key]
    if (delta === undefined) return
    event.preventDefault()
    onselect(Math.min(SLOTS - 1, Math.max(0, slot + delta)))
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
    onpointermove={(event) => onhover(slotAt(event))}
    onpointerleave={() => onhover(undefined)}
    onpointerdown={(event) => onselect(slotAt(event))}
    onkeydown={onKeyDown}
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
