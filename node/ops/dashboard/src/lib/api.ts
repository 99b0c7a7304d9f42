// Client for the admin API of the node that served this page. Commands run as the logged-in user.

import type { ConsoleRequest, ConsoleResponse, DirectiveGroup, Login, NodeReplies, OperateRequest, Outcome, RunRequest, SessionDocument, Status } from './api-types'
import type { Bytes } from './bytes'
import { PartialResult, type Gap } from './data'
import { isError, throwOnError, type Reply } from './reply'

/** How long the server may take for commands, unless the caller needs more. */
const COMMAND_TIMEOUT_MS = 5000
/** Added to the server's own time limit, so that its error arrives first. */
const TRANSFER_TIMEOUT_MS = 3000
/** The longest time limit of the server. */
const OPERATION_TIMEOUT_MS = 60_000
const SESSION_STORAGE_KEY = 'quoris-session'

/** A failed API request. */
export class ApiError extends Error {
  constructor(
    /** `session`: login is required. `rejected`: the node returned an error. `unreachable`: there was no response. */
    readonly kind: 'session' | 'rejected' | 'unreachable',
    text: string,
  ) {
    super(text)
  }
}

/** The login of this browser tab. It survives a reload. */
export const session = {
  get: (): SessionDocument | null => JSON.parse(sessionStorage.getItem(SESSION_STORAGE_KEY) ?? 'null'),
  set: (value: SessionDocument): void => sessionStorage.setItem(SESSION_STORAGE_KEY, JSON.stringify(value)),
  clear: (): void => sessionStorage.removeItem(SESSION_STORAGE_KEY),
}

async function post<T>(path: string, body: unknown = {}, timeoutMs = COMMAND_TIMEOUT_MS): Promise<T> {
  const signal = AbortSignal.timeout(timeoutMs + TRANSFER_TIMEOUT_MS)
  const headers = { 'content-type': 'application/json', 'quoris-session': session.get()?.session ?? '' }
  const request = { method: 'POST', headers, body: JSON.stringify(body), signal }
  const [response, json] = await fetch(`/api/${path}`, request)
    .then(async (response) => [response, await response.json()] as const)
    .catch(() => {
      throw new ApiError('unreachable', signal.aborted ? 'This node is not responding.' : 'This node is unreachable.')
    })
  if (response.ok) return json
  throw new ApiError(response.status === 401 ? 'session' : response.status >= 500 ? 'unreachable' : 'rejected', json.error)
}

/** Omit the password if the cluster requires none. */
export const login = (request: Login): Promise<SessionDocument> => post('login', request)
export const logout = (): Promise<null> => post('logout')
export const fetchStatus = (): Promise<Status> => post('status')
export const fetchDirectives = (): Promise<DirectiveGroup[]> => post('directives')
export const runLine = (request: ConsoleRequest): Promise<ConsoleResponse> => post('console', request, OPERATION_TIMEOUT_MS)
export const operate = (request: OperateRequest): Promise<Outcome> => post('operate', request, OPERATION_TIMEOUT_MS)

const run = (request: RunRequest, timeoutMs = COMMAND_TIMEOUT_MS): Promise<NodeReplies<Reply>[]> =>
  post('run', { ...request, timeout_ms: timeoutMs }, timeoutMs)

/**
 * Runs data commands in a database, as on the standalone port and without affecting eviction.
 * Arguments and string replies are `Bytes`. Returns one reply per command, including error replies.
 */
export async function runInDatabase(db: number, commands: Bytes[][], timeoutMs?: number): Promise<Reply[]> {
  const [result] = await run({ db, commands, encoding: 'latin1' }, timeoutMs)
  return result!.replies
}

/** Like `runInDatabase` for one command. Throws on an error reply. */
export const callInDatabase = async (db: number, command: Bytes[], timeoutMs?: number): Promise<Reply> =>
  throwOnError(await runInDatabase(db, [command], timeoutMs))[0]!

/** Runs a server command as on the standalone port, or on the cluster port of `node`. Throws on an error reply. */
export async function call(command: string[], node?: string, timeoutMs?: number): Promise<Reply> {
  const [result] = await run({ commands: [command], nodes: node ? [node] : [] }, timeoutMs)
  if (!result) throw new ApiError('rejected', 'The node is not a member of this cluster.')
  if (result.error) throw new ApiError('unreachable', result.error)
  return throwOnError(result.replies)[0]!
}

/** The reply of one node. */
export type NodeReply = { node: string; reply: Reply }

/**
 * Runs a command on the cluster port of all nodes, or of the given ones. A node that fails or
 * returns an error is a gap in the result. Throws if no node has a reply.
 */
export async function callOnNodes(command: string[], nodes: string[] = ['*']): Promise<PartialResult<NodeReply[]>> {
  const replies: NodeReply[] = []
  const gaps: Gap[] = []
  const results = nodes.length ? await run({ commands: [command], nodes }) : []
  for (const { id, error, replies: [reply = null] } of results) {
    const reason = error ?? (isError(reply) ? reply.error : null)
    if (reason === null) replies.push({ node: id, reply })
    else gaps.push({ node: id, reason })
  }
  // The command's own error says more than that of a connection.
  const errorReply = results.flatMap((result) => result.replies).find(isError)
  if (!replies.length) throw new Error(errorReply?.error ?? gaps[0]?.reason ?? 'No node can be asked.')
  return new PartialResult(replies, gaps)
}
