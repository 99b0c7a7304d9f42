// What the page knows about a value. An unknown value has no representation as a number or a list,
// so it cannot be displayed as zero or as empty.

/** Why a part of a value is missing. `node` is the ID of the node that has not supplied it. */
export type Gap = { node?: string; reason: string }

/** A value that lacks the parts in `gaps`, of which there may be none. */
export class PartialResult<T> {
  constructor(
    readonly value: T,
    readonly gaps: Gap[] = [],
  ) {}

  map<U>(transform: (value: T) => U): PartialResult<U> {
    return new PartialResult(transform(this.value), this.gaps)
  }
}

export type Data<T> =
  | { state: 'loading' }
  | { state: 'current'; value: T }
  | { state: 'partial'; value: T; gaps: Gap[] }
  /** The last request has failed. `at` is the time of `value`, in Unix milliseconds. */
  | { state: 'stale'; value: T; at: number; error: string }
  | { state: 'failed'; error: string }

export const valueOf = <T>(data: Data<T>): T | undefined => ('value' in data ? data.value : undefined)
