// The changes that the key browser offers, as descriptions for `ChangeDialog`.

import { preview, type Bytes } from './bytes'
import type { DataType, Row } from './data-types'
import { call, type Key } from './keyspace'
import type { Reply } from './reply'

export const MISSING = 'This key no longer exists.'
const CONFLICT = 'This value has changed or expired since it was displayed, so nothing was written.'

export type Change = {
  title: string
  /** The key or element that changes. */
  subject: string
  note?: string
  /** Labels and initial values. A change without inputs is a deletion. */
  inputs: [string, Bytes][]
  apply: (values: Bytes[]) => Promise<unknown>
}

/** Throws if `result` is falsy. */
async function ensure(key: Key, result: Promise<Reply>, message: string): Promise<void> {
  if (!(await result)) throw new Error((await call(key, 'EXISTS')) ? message : MISSING)
}

const ensureExists = (key: Key): Promise<void> => ensure(key, call(key, 'EXISTS'), MISSING)
const describeRow = (key: Key, row: Row): string => `${preview(key.name)} › ${preview(row.id)}`

export const deleteKey = (key: Key): Change => ({
  title: 'Delete this key?',
  subject: preview(key.name),
  note: `The key is deleted from database ${key.db}. This cannot be undone.`,
  inputs: [],
  apply: () => call(key, 'UNLINK'),
})

export const editTtl = (key: Key, ttlMs: number): Change => ({
  title: 'Edit TTL',
  subject: preview(key.name),
  note: 'Leave the field empty for a key that never expires.',
  inputs: [['Seconds', ttlMs < 0 ? '' : String(Math.ceil(ttlMs / 1000))]],
  async apply([seconds]) {
    // PERSIST also returns 0 for a key without a TTL.
    if (!seconds) return (await call(key, 'PERSIST')) || ensureExists(key)
    // EXPIRE would delete the key without confirmation.
    if (!/^[1-9]\d*$/.test(seconds)) throw new Error('The TTL must be a positive integer.')
    return ensure(key, call(key, 'EXPIRE', seconds), MISSING)
  },
})

export const editRow = (key: Key, { columns, update }: DataType, row: Row, subject = describeRow(key, row)): Change => ({
  title: `Edit ${columns[1]!.toLowerCase()}`,
  subject,
  inputs: [[columns[1]!, row.value!]],
  apply: ([value]) => ensure(key, update!(key, row, value!), CONFLICT),
})

export const deleteRow = (key: Key, { unit, remove }: DataType, row: Row): Change => ({
  title: `Delete this ${unit[0]}?`,
  subject: describeRow(key, row),
  note: 'This cannot be undone.',
  inputs: [],
  apply: () => ensure(key, remove!(key, row), CONFLICT),
})

export const addRow = (key: Key, { unit, add }: DataType): Change => ({
  title: `Add ${unit[0]}`,
  subject: preview(key.name),
  inputs: add!.inputs.map((label) => [label, '']),
  async apply(values) {
    // The command would recreate an expired key, without its TTL.
    await ensureExists(key)
    await ensure(key, add!.run(key, values), `This ${unit[0]} already exists.`)
  },
})
