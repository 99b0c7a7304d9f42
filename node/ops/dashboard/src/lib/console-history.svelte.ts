// Console history. Survives navigation, but not a reload.

export const consoleHistory = $state<{ lines: { line: string; output: string; node: string }[] }>({ lines: [] })
