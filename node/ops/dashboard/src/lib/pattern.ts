// The patterns that a user types to find keys or hash fields.

import { escapeBytes, unescapeBytes, unescapeName, type Bytes } from './bytes'

/** A text such as `cart[42]` is both a name and a glob. It is literal if the glob matches only that name. */
export type Pattern = { name: Bytes; glob: Bytes; isLiteral: boolean }

/** `text` must not be empty. A byte that is written as `\xNN` is never a wildcard. */
export function parsePattern(text: string): Pattern {
  const withoutEscapes = text.replace(/\\\\|\\x[\da-fA-F]{2}/g, '')
  return { name: unescapeName(text), glob: unescapeBytes(text, '\\'), isLiteral: !/[*?[\\]/.test(withoutEscapes) }
}

/** The text of the pattern for all names that start with `prefix`. */
export function prefixPattern(prefix: Bytes): string {
  const literal = escapeBytes(prefix).replace(/[*?[]/g, (wildcard) => `\\x${wildcard.charCodeAt(0).toString(16)}`)
  return `${literal}*`
}
