// Reads the search indexes that the user may read. All arguments and string replies are `Bytes`.

import type { Bytes } from './bytes'
import { runCommand, runCommands } from './keyspace'
import { fields, isError, items, text, type Reply } from './reply'

export const RESULTS_PER_PAGE = 10

/** `id` identifies the index among all databases. */
export type Index = { id: string; db: number; name: Bytes; aliases: Bytes[]; keyType: string; prefixes: Bytes[] }

export type Field = { name: Bytes; source: Bytes; type: string; options: Bytes; failures: number }

/** The reply of `FT.INFO`, which covers the leaders of all shards. */
export type IndexInfo = {
  documents: number
  bytes: number
  state: 'ready' | 'building' | 'out of memory'
  /** From 0 to 1. */
  progress: number
  filter: Bytes
  schema: Field[]
  /** The keys that are not indexed because of an invalid field, and one of them. */
  failures: { count: number; key: Bytes; message: Bytes }
}

export type SearchResult = { total: number; documents: { key: Bytes; score: number; content: [Bytes, Bytes][] }[] }

export async function fetchIndexes(): Promise<Index[]> {
  return items(await runCommand(0, ['FT._DEFINITIONS'])).map((definition) => {
    const [db, args, aliases] = items(definition)
    // The arguments are canonical: `name ON type PREFIX count prefix…`.
    const [name = '', , keyType = '', , count, ...rest] = items(args).map(text)
    return { id: `${db}:${name}`, db: Number(db), name, aliases: items(aliases).map(text), keyType, prefixes: rest.slice(0, Number(count)) }
  })
}

/** Returns the `FT.INFO` of each index, or its error message, by ID. */
export async function fetchInfos(indexes: Index[]): Promise<Map<string, IndexInfo | string>> {
  const infos = new Map<string, IndexInfo | string>()
  for (const db of new Set(indexes.map((index) => index.db))) {
    const group = indexes.filter((index) => index.db === db)
    const replies = await runCommands(db, group.map(({ name }) => ['FT.INFO', name]))
    replies.forEach((reply, position) => infos.set(group[position]!.id, isError(reply) ? reply.error : parseInfo(reply)))
  }
  return infos
}

export const fetchInfo = async ({ db, name }: Index): Promise<IndexInfo> => parseInfo(await runCommand(db, ['FT.INFO', name]))

function parseInfo(reply: Reply): IndexInfo {
  const info = fields(reply)
  const errors = fields(info['Index Errors'])
  const schema = items(info.attributes).map((reply, position) => {
    const { attribute, identifier, type, flags, ...settings } = fields(reply)
    const options = Object.entries(settings).flatMap(([name, value]) => (text(value) ? `${name.toUpperCase()} ${text(value)}` : []))
    const failures = Number(fields(fields(items(info['field statistics'])[position])['Index Errors'])['indexing failures'])
    return { name: text(attribute), source: text(identifier), type: text(type), options: [...options, text(flags)].join(' '), failures }
  })
  return {
    documents: Number(info.num_docs),
    bytes: Math.round(Number(info.total_index_memory_sz_mb) * 2 ** 20),
    state: text(errors['background indexing status']) !== 'OK' ? 'out of memory' : info.indexing ? 'building' : 'ready',
    progress: Number(info.percent_indexed),
    filter: text(fields(info.index_definition).filter),
    schema,
    failures: { count: Number(errors['indexing failures']), key: text(errors['last indexing error key']), message: text(errors['last indexing error']) },
  }
}

/** `page` starts at 0. */
export async function search({ db, name }: Index, query: Bytes, page: number): Promise<SearchResult> {
  const limit = [page * RESULTS_PER_PAGE, RESULTS_PER_PAGE].map(String)
  const reply = fields(await runCommand(db, ['FT.SEARCH', name, query, 'WITHSCORES', 'LIMIT', ...limit, 'DIALECT', '2']))
  const documents = items(reply.results).map(fields).map(({ id, score, extra_attributes }) => {
    const content = Object.entries(fields(extra_attributes)).map(([name, value]): [Bytes, Bytes] => [name, text(value)])
    return { key: text(id), score: Number(score), content }
  })
  return { total: Number(reply.total_results), documents }
}
