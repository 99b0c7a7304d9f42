// Key names and values, which are arbitrary bytes, and their notation as text.

/** One character from U+0000 to U+00FF per byte. */
export type Bytes = string

export const PREVIEW_BYTES = 200
const EMPTY_NAME = '""'

const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })
/** A possible UTF-8 sequence, or any other byte that is not printable ASCII. */
const NON_ASCII = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]/g

export const encodeUtf8 = (text: string): Bytes => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('')

/** Returns null for invalid UTF-8. */
export function decodeUtf8(bytes: Bytes): string | null {
  try {
    return decoder.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)))
  } catch {
    return null
  }
}

/** Returns null unless a text field preserves the value. It would turn a carriage return into a line feed, for example. */
export const asText = (bytes: Bytes): string | null => (/[^\t\n -~\x80-\xff]/.test(bytes) ? null : decodeUtf8(bytes))

/** Writes invalid UTF-8 and invisible characters as `\xNN`, and a backslash as `\\`. */
export const escapeBytes = (bytes: Bytes) =>
  bytes.replaceAll('\\', '\\\\').replace(NON_ASCII, (sequence) => {
    const character = sequence.length > 1 && decodeUtf8(sequence)
    if (character && !/[\p{C}\p{Z}]/u.test(character)) return character
    return Array.from(sequence, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, '0')}`).join('')
  })

/** The inverse of `escapeBytes`. Each unescaped byte is preceded by `prefix`. Other backslashes are kept. */
export const unescapeBytes = (text: string, prefix = ''): Bytes =>
  encodeUtf8(text).replace(/\\\\|\\x([\da-fA-F]{2})/g, (_, hex) => prefix + (hex ? String.fromCharCode(parseInt(hex, 16)) : '\\'))

export const formatValue = (bytes: Bytes): string => asText(bytes) ?? escapeBytes(bytes)

/** Like `escapeBytes`, but never empty, so that every name can be clicked and can be in a URL. */
export function escapeName(name: Bytes): string {
  if (name === EMPTY_NAME) return String.raw`\x22\x22`
  return escapeBytes(name) || EMPTY_NAME
}

/** The inverse of `escapeName`. */
export const unescapeName = (text: string): Bytes => (text === EMPTY_NAME ? '' : unescapeBytes(text))

/** The start of a name or a value, on one line. */
export const preview = (bytes: Bytes): string => escapeName(bytes.slice(0, PREVIEW_BYTES)) + (bytes.length > PREVIEW_BYTES ? '…' : '')

/** Orders `a2` before `a10`. */
export const compareNames = new Intl.Collator('en', { numeric: true }).compare
