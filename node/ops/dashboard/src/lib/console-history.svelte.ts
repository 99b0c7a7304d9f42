// The lines of the console and their output. They survive navigation, but neither a reload nor a logout.

const ENTRIES_MAX = 200

/** `node` is an address, or empty for the whole cluster. The kind `failure` means that the request had no reply. */
export type ConsoleEntry = { line: string; node: string; kind: 'reply' | 'error' | 'failure'; text: string }

class ConsoleHistory {
  entries = $state.raw<ConsoleEntry[]>([])

  add(entry: ConsoleEntry): void {
    this.entries = [...this.entries, entry].slice(-ENTRIES_MAX)
  }
}

export const consoleHistory = new ConsoleHistory()
