// Keeps the rows of a polled table in place, although the values that ranked them change.

export class RowOrder<T> {
  readonly #positions = new Map<string | number, number>()
  readonly #keyOf: (row: T) => string | number

  constructor(keyOf: (row: T) => string | number) {
    this.#keyOf = keyOf
  }

  /** Returns `rows` in the order in which they were first passed. */
  arrange(rows: T[]): T[] {
    for (const key of rows.map(this.#keyOf)) {
      if (!this.#positions.has(key)) this.#positions.set(key, this.#positions.size)
    }
    const position = (row: T) => this.#positions.get(this.#keyOf(row))!
    return rows.toSorted((first, second) => position(first) - position(second))
  }
}
