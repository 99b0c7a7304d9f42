// RESP replies in the JSON encoding of the admin API.

export type Reply =
  | null
  | string
  | number
  | boolean
  | Reply[]
  | { status: string }
  | { error: string }
  | { map: [Reply, Reply][] }

type Fields = Record<string, Reply>

/** Flattens a reply to a string. */
export function text(reply: Reply | undefined): string {
  if (reply === null || reply === undefined) return ''
  if (typeof reply !== 'object') return String(reply)
  if (Array.isArray(reply)) return reply.map(text).join(' ')
  if ('status' in reply) return reply.status
  return 'error' in reply ? reply.error : reply.map.map((pair) => pair.map(text).join('=')).join(' ')
}

/** The elements of an array reply. Empty for any other reply. */
export const items = (reply: Reply | undefined): Reply[] => (Array.isArray(reply) ? reply : [])

/** Converts a map reply, or a flat array of names and values, to an object. */
export function fields(reply: Reply | undefined): Fields {
  if (Array.isArray(reply)) {
    const pairs = reply.flatMap((name, index) => (index % 2 ? [] : [[text(name), reply[index + 1] ?? null] as const]))
    return Object.fromEntries(pairs)
  }
  if (reply && typeof reply === 'object' && 'map' in reply) {
    return Object.fromEntries(reply.map.map(([name, value]) => [text(name), value]))
  }
  return {}
}

export const isError = (reply: Reply | undefined): reply is { error: string } =>
  !!reply && typeof reply === 'object' && 'error' in reply

export function throwOnError(replies: Reply[]): Reply[] {
  const failure = replies.find(isError)
  if (failure) throw new Error(failure.error)
  return replies
}
