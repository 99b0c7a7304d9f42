// Reads the change feeds whose streams the user may read.

import type { Bytes } from './bytes'
import { cluster, servingLeader } from './cluster.svelte'
import { runCommand, runCommands } from './keyspace'
import { fields, isError, items, text, type Reply } from './reply'

/** `unread` is undefined if the stream cannot tell. */
type Group = { name: Bytes; unread: number | undefined; pending: number }

export type Feed = {
  name: string
  db: number
  prefix: Bytes
  stream: Bytes
  events: string[]
  hasValues: boolean
  bytesMax: number
  dropsWhenFull: boolean
  /** The consumer groups of the stream, or an error message. */
  groups: Group[] | string
}

export async function fetchFeeds(): Promise<Feed[]> {
  return Promise.all(items(await runCommand(0, ['FEED.LIST'])).map(fetchFeed))
}

async function fetchFeed(definition: Reply): Promise<Feed> {
  const { name, db, prefix, stream, events, values, maxbytes, whenfull } = fields(definition)
  const [groups] = await runCommands(Number(db), [['XINFO', 'GROUPS', text(stream)]])
  return {
    name: text(name),
    db: Number(db),
    prefix: text(prefix),
    stream: text(stream),
    events: text(events).split(','),
    hasValues: Number(values) === 1,
    bytesMax: Number(maxbytes),
    dropsWhenFull: whenfull === 'drop',
    groups: isError(groups) ? groups.error : items(groups).map(parseGroup),
  }
}

function parseGroup(reply: Reply): Group {
  const { name, lag, pending } = fields(reply)
  return { name: text(name), unread: lag === null ? undefined : Number(lag), pending: Number(pending) }
}

/** One number of the feed's line in `INFO`, for each shard. It is undefined if the leader has not reported it. */
export function leaderValues(feed: Feed, name: string): (number | undefined)[] {
  if (!cluster.status) return [undefined]
  const { shards, info } = cluster.status
  return shards.map((shard) => {
    const line = info[servingLeader(shard)?.id ?? '']?.[`quoris_feed_${feed.name}`]
    const pair = line?.split(',').find((part) => part.startsWith(`${name}=`))
    return pair === undefined ? undefined : Number(pair.slice(name.length + 1))
  })
}
