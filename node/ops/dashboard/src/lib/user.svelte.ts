// The logged-in user.

import { ApiError, login, logout, session } from './api'

const NOTICE_STORAGE_KEY = 'quoris-notice'

class User {
  /** Null while no user is logged in. */
  name = $state<string | null>(session.get()?.user ?? null)
  /** A message for the login form, such as why the last session has ended. */
  notice = $state(sessionStorage.getItem(NOTICE_STORAGE_KEY) ?? '')

  /** Logs in without a password if the cluster needs none, unless a session has just ended. */
  async start(): Promise<void> {
    sessionStorage.removeItem(NOTICE_STORAGE_KEY)
    if (this.name !== null || this.notice) return
    await this.login().catch((error: unknown) => {
      if (error instanceof ApiError && error.kind !== 'session') this.notice = error.message
    })
  }

  async login(name?: string, password?: string): Promise<void> {
    const response = await login({ user: name || undefined, password })
    session.set(response)
    this.name = response.user
    this.notice = ''
  }

  async logout(): Promise<void> {
    // The server also ends a session that is no longer used.
    await logout().catch(() => {})
    history.replaceState(null, '', location.pathname)
    this.#forget('You have logged out.')
  }

  /** Returns the message of `error`. If the session has expired, also returns to the login form. */
  handleError(error: unknown): string {
    if (error instanceof ApiError && error.kind === 'session' && session.get()) this.#forget('Your session has expired. Please log in again.')
    return error instanceof Error ? error.message : String(error)
  }

  /** Reloads the page, so that nothing of this user remains in memory. */
  #forget(notice: string): void {
    session.clear()
    sessionStorage.setItem(NOTICE_STORAGE_KEY, notice)
    location.reload()
  }
}

export const user = new User()
