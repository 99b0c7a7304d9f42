// Console history. Survives navigation, but not a reload.

export const consoleHistory = $state<{ lines: { line: string; answer: string; node: string }[] }>({ lines: [] })
