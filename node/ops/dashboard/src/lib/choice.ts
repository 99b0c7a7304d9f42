// A selection among fixed options that is kept in the URL.

import { route } from './route.svelte'

export class Choice<T extends string> {
  readonly #parameter: string
  readonly #names: T[]

  /** The options are the keys of `options`. The first one is the default. */
  constructor(parameter: string, options: Record<T, unknown>) {
    this.#parameter = parameter
    this.#names = Object.keys(options) as T[]
  }

  get value(): T {
    return this.#names.find((name) => name === route.get(this.#parameter)) ?? this.#names[0]!
  }

  set value(name: T) {
    route.set({ [this.#parameter]: name === this.#names[0] ? undefined : name })
  }
}
