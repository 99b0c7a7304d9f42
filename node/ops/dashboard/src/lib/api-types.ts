// Generated from the Rust types of the API by the test `types_are_current` of quoris-admin.

export type Address = string
export type ConsoleRequest = { line: string, node?: string, is_confirmed?: boolean }
export type ConsoleResponse = { outcome: ConsoleOutcome, db: number, is_in_transaction: boolean }
export type ConsoleOutcome = { kind: 'reply', text: string } | { kind: 'error', text: string } | { kind: 'unconfirmed' }
export type Directive = { name: string, syntax: string, default: string, description: string, is_changeable: boolean, is_per_node: boolean, is_secret: boolean }
export type DirectiveGroup = { title: string, directives: Array<Directive> }
export type Encoding = 'utf8' | 'latin1'
export type Finding = { severity: Severity, text: string, explanation: string, command: string | null }
export type Login = { user?: string, password?: string }
export type MigrationJob = { id: string, slots: Array<[number, number]>, source: string, dest: string, state: string, attempt: number, keys_total: number, keys_sent: number, bytes_sent: number, bytes_per_second: number, started_ms: number, ended_ms: number, last_error: string }
export type NodeDocument = { id: string, address: string, role: Role, reachable: boolean, error: string | null, version: string | null, keys: number | null, memory_bytes: number | null, zone: string, health: string, lag_entries: number | null }
export type NodeReplies<R> = { id: string, error?: string, replies: Array<R> }
export type OperateRequest = { node: string, operation: Operation }
export type Operation = 'drain' | 'undrain' | 'failover'
export type Outcome = { message: string }
export type Role = 'leader' | 'follower'
export type RunRequest = { nodes?: Array<string>, db?: number, commands: Array<Array<string>>, encoding?: Encoding, timeout_ms?: number }
export type SessionDocument = { session: string, user: string }
export type Severity = 'advice' | 'degraded' | 'broken'
export type ShardDocument = { id: string, slots: Array<[number, number]>, slot_count: number, nodes: Array<NodeDocument> }
export type StatusDocument = { state: 'ok' | Severity, epoch: number, keys: number, shards: Array<ShardDocument>, jobs: Array<MigrationJob>, findings: Array<Finding> }
export type Status = StatusDocument & { jobs_error: string | null, info: { [key in string]: { [key in string]: string } }, local_node: string }
