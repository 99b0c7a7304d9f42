// Finds the databases that have keys.

import { PartialResult } from './data'
import { runCommand, runCommands } from './keyspace'
import { isError, text } from './reply'
import { user } from './user.svelte'

/** Each probe is a request, and a cluster can have thousands of databases. */
const PROBES_MAX = 64

/** `keyCount` is known only from `INFO`. */
export type Database = { db: number; keyCount?: number }

export async function fetchDatabases(): Promise<PartialResult<Database[]>> {
  const [reply] = await runCommands(0, [['INFO', 'clients', 'keyspace']])
  const info = text(reply)
  // The user may lack INFO, and INFO omits the keys of a shard that does not answer.
  if (isError(reply) || /^quoris_missing_nodes:[1-9]/m.test(info)) return probeDatabases()
  const lines = [...info.matchAll(/^db(\d+):keys=([1-9]\d*)/gm)]
  return new PartialResult(lines.map(([, db, keyCount]) => ({ db: Number(db), keyCount: Number(keyCount) })))
}

async function probeDatabases(): Promise<PartialResult<Database[]>> {
  const databases: Database[] = []
  const missingFrom = (db: number, reason: string) => new PartialResult(databases, [{ reason: `databases from ${db} on are not listed. ${reason}` }])
  for (let db = 0; db <= PROBES_MAX; db++) {
    try {
      if (await runCommand(db, ['DBSIZE'])) databases.push({ db })
    } catch (error) {
      if (db === 0) throw error
      const message = user.handleError(error)
      return message.includes('out of range') ? new PartialResult(databases) : missingFrom(db, message)
    }
  }
  return missingFrom(PROBES_MAX + 1, 'That needs the INFO of every node.')
}
