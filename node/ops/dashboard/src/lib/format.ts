// Formats numbers, sizes and times for display.

const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB']

export const formatCount = (number: number) => Math.round(number).toLocaleString('en-US')

/** `12.3k`, `4.5M`: short enough for a tile or an axis. */
export function formatCompact(number: number): string {
  for (const [size, unit] of [[1e9, 'G'], [1e6, 'M'], [1e3, 'k']] as const) {
    if (number >= size) return `${roundForDisplay(number / size)}${unit}`
  }
  return roundForDisplay(number)
}

const roundForDisplay = (number: number) =>
  number >= 100 || Number.isInteger(number) ? String(Math.round(number)) : String(Number(number.toPrecision(2)))

export function formatBytes(number: number): string {
  let unit = 0
  while (number >= 1024 && unit < UNITS.length - 1) {
    number /= 1024
    unit++
  }
  return `${unit ? (number >= 100 ? number.toFixed(0) : number.toFixed(1)) : Math.round(number)} ${UNITS[unit]}`
}

/** Microseconds, with the unit that fits. */
export function formatMicros(number: number): string {
  if (number < 1e3) return `${roundForDisplay(number)} µs`
  return number < 1e6 ? `${roundForDisplay(number / 1e3)} ms` : `${roundForDisplay(number / 1e6)} s`
}

/** Seconds: `4 s`, `3 min`, `2 h`, `5 d`. */
export function formatDuration(seconds: number): string {
  if (seconds < 10) return `${Number(seconds.toFixed(1))} s`
  if (seconds < 90) return `${Math.round(seconds)} s`
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`
  return seconds < 36 * 3600 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} d`
}

export const formatPercent = (ratio: number) => `${Number((ratio * 100).toFixed(1))} %`

export const formatOrUnknown = (value: number | null | undefined, format: (value: number) => string) =>
  value === null || value === undefined ? 'unknown' : format(value)

/** The sum of `parts`, of which some may be unknown: `12`, `at least 12` or `unknown`. */
export function formatSum(parts: (number | null | undefined)[], format: (value: number) => string): string {
  const known = parts.filter((part) => typeof part === 'number')
  const sum = known.reduce((sum, part) => sum + part, 0)
  if (known.length === parts.length) return format(sum)
  return sum ? `at least ${format(sum)}` : 'unknown'
}

export const pluralize = (number: number, noun: string) => `${formatCount(number)} ${noun}${number === 1 ? '' : 's'}`

const pad = (number: number, digits = 2) => String(number).padStart(digits, '0')

/** `03:12:07`, optionally with tenths of a second. */
export function formatTime(ms: number, tenths = false): string {
  const time = new Date(ms)
  const text = `${pad(time.getHours())}:${pad(time.getMinutes())}:${pad(time.getSeconds())}`
  return tenths ? `${text}.${Math.floor(time.getMilliseconds() / 100)}` : text
}

export const formatDate = (ms: number) =>
  new Date(ms).toLocaleDateString('en-GB', { weekday: 'long', day: 'numeric', month: 'long' })

/** Slot ranges: `0–5460, 7`. */
export const formatRanges = (slots: [number, number][]) =>
  slots.map(([first, last]) => (first === last ? first : `${first}–${last}`)).join(', ')

/** The display letter of the shard at `index`. Matches `cluster-cli`. */
export const shardLetter = (index: number) =>
  'ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz'[index] ?? '#'
