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

/** Formats a reply like `redis-cli`. */
export function formatReply(reply: Reply, indent = ''): string {
  if (reply === null) return '(nil)'
  if (typeof reply === 'number') return `(integer) ${reply}`
  if (typeof reply === 'boolean') return `(${reply})`
  if (typeof reply === 'string') return reply.includes('\n') ? reply : JSON.stringify(reply)
  if (Array.isArray(reply)) {
    if (!reply.length) return '(empty array)'
    const width = String(reply.length).length
    const line = (item: Reply, index: number) => {
      const prefix = `${String(index + 1).padStart(width)}) `
      return prefix + formatReply(item, indent + ' '.repeat(prefix.length))
    }
    return reply.map(line).join('\n' + indent)
  }
  if ('status' in reply) return reply.status
  if ('error' in reply) return `(error) ${reply.error}`
  if (!reply.map.length) return '(empty map)'
  const line = ([name, value]: [Reply, Reply], index: number) => {
    const prefix = `${index + 1}# `
    return `${prefix}${formatReply(name)} => ${formatReply(value, indent + ' '.repeat(prefix.length))}`
  }
  return reply.map.map(line).join('\n' + indent)
}
