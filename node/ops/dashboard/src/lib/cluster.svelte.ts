// Login state and cluster status. The status is polled while the page is visible.

import { login, logout, session, fetchStatus, ApiError, type Node, type Shard, type ClusterStatus } from './api'
import { shardLetter } from './format'

const POLL_INTERVAL_MS = 2000
const SAMPLES_MAX = 90

/** Cluster-wide operations per second and hit ratio at one poll. */
export type Sample = { at: number; operations: number; hitRatio: number | null }

const infoNumber = (info: Record<string, string> | undefined, name: string) => Number(info?.[name] ?? 0)

class Cluster {
  /** The logged-in user, or null. */
  user = $state<string | null>(null)
  /** True once the initial login attempt has finished. */
  isReady = $state(false)
  /** Message for the login form, such as why the session ended. */
  loginNotice = $state('')
  status = $state.raw<ClusterStatus | null>(null)
  /** Error of the last poll. While it is set, `status` is stale. */
  errorMessage = $state('')
  updatedAt = $state(0)
  samples = $state.raw<Sample[]>([])
  #timer = 0
  #previousHitsAndMisses: [number, number] | null = null

  /** Resumes the stored session, or tries to log in without a password. */
  async start() {
    document.addEventListener('visibilitychange', () => this.#poll())
    try {
      if (!session.get()) this.user = await login()
      this.user ??= sessionStorage.getItem('quoris-user')
      await this.#poll()
    } catch (error) {
      // An authentication error is expected here: the user has not entered a password yet.
      if (error instanceof ApiError && error.kind !== 'session') this.loginNotice = error.message
    }
    this.isReady = true
  }

  async login(user: string, password: string) {
    this.user = await login(user || undefined, password)
    sessionStorage.setItem('quoris-user', this.user)
    this.loginNotice = ''
    await this.#poll()
  }

  async logout(loginNotice = '') {
    clearTimeout(this.#timer)
    if (loginNotice) session.clear()
    else await logout()
    sessionStorage.removeItem('quoris-user')
    this.user = this.status = null
    this.loginNotice = loginNotice
  }

  /** Returns the message of `error`. If the session has expired, also returns to the login form. */
  handleError(error: unknown): string {
    if (error instanceof ApiError && error.kind === 'session') this.logout('Your session has expired. Please log in again.')
    return error instanceof Error ? error.message : String(error)
  }

  refresh = () => this.#poll()

  async #poll() {
    clearTimeout(this.#timer)
    if (document.hidden || !session.get()) return
    try {
      const status = await fetchStatus()
      this.status = status
      this.errorMessage = ''
      this.updatedAt = Date.now()
      this.#recordSample(status)
    } catch (error) {
      this.errorMessage = this.handleError(error)
    }
    clearTimeout(this.#timer)
    this.#timer = window.setTimeout(() => this.#poll(), POLL_INTERVAL_MS)
  }

  #recordSample(status: ClusterStatus) {
    const leaders = this.leaders(status).map((node) => status.info[node.id])
    const sum = (name: string) => leaders.reduce((sum, info) => sum + infoNumber(info, name), 0)
    const [hits, misses] = [sum('keyspace_hits'), sum('keyspace_misses')]
    const previous = this.#previousHitsAndMisses
    this.#previousHitsAndMisses = [hits, misses]
    const newHits = previous ? hits - previous[0] : 0
    const lookups = previous ? newHits + misses - previous[1] : 0
    const operations = Object.values(status.info).reduce((sum, info) => sum + infoNumber(info, 'instantaneous_ops_per_sec'), 0)
    const ratio = lookups > 0 && newHits >= 0 ? newHits / lookups : null
    this.samples = [...this.samples, { at: Date.now(), operations, hitRatio: ratio }].slice(-SAMPLES_MAX)
  }

  leaders(status = this.status): Node[] {
    return status?.shards.flatMap((shard) => shard.nodes.filter((node) => node.role === 'leader' && node.reachable)) ?? []
  }

  get nodes(): Node[] {
    return this.status?.shards.flatMap((shard) => shard.nodes) ?? []
  }

  node(id: string): Node | undefined {
    return this.nodes.find((node) => node.id === id)
  }

  /** The address of a node, or the start of its ID if the node is unknown. */
  address = (id: string) => this.node(id)?.address ?? id.slice(0, 8)

  /** The display letter of a shard, given its ID or a prefix of it. */
  shardLetter = (id: string) => {
    const index = id ? (this.status?.shards.findIndex((shard: Shard) => shard.id.startsWith(id)) ?? -1) : -1
    return index < 0 ? id.slice(0, 8) : shardLetter(index)
  }

  /** The ID of the shard that owns a slot, or an empty string. */
  slotOwner = (slot: number) => this.status?.shards.find(({ slots }) => slots.some(([first, last]) => first <= slot && slot <= last))?.id ?? ''

  info = (id: string, name: string) => infoNumber(this.status?.info[id], name)
}

export const cluster = new Cluster()
