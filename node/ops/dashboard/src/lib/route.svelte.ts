// Hash router. A URL such as `#/keys?db=1&key=cart` has the page and its selection, so that links,
// the Back button and reloading work.

export type Parameters = Record<string, string | number | undefined>

/** Returns the URL of a page. Empty parameters are omitted. */
export function link(page: string, parameters: Parameters = {}): string {
  const entries = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== '')
  const query = new URLSearchParams(entries.map(([name, value]) => [name, String(value)])).toString()
  return `#/${page}${query && `?${query}`}`
}

class Route {
  #hash = $state(location.hash)
  readonly page = $derived(/^#\/([^?]+)/.exec(this.#hash)?.[1] ?? 'overview')
  readonly #parameters = $derived(Object.fromEntries(new URLSearchParams(/\?(.*)/s.exec(this.#hash)?.[1])))

  constructor() {
    addEventListener('hashchange', () => {
      const previousPage = this.page
      this.#hash = location.hash
      if (this.page !== previousPage) scrollTo(0, 0)
    })
  }

  /** The value of a parameter, or an empty string. */
  get = (name: string): string => this.#parameters[name] ?? ''

  /** The URL of this page with some parameters changed. */
  with = (changes: Parameters): string => link(this.page, { ...this.#parameters, ...changes })

  /** Changes some parameters, in a new entry of the browser's history. */
  set = (changes: Parameters): void => location.assign(this.with(changes))
}

export const route = new Route()
