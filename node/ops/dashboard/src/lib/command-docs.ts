// The names, summaries and syntax of the server's commands.

import { call } from './api'
import { fields, items, text, type Reply } from './reply'

/** The name of a subcommand includes that of its command, as in `CLIENT LIST`. */
export type CommandDocs = { name: string; summary: string; syntax: string }

export const fetchCommandDocs = async (): Promise<CommandDocs[]> => parseDocs(await call(['COMMAND', 'DOCS']))

function parseDocs(reply: Reply): CommandDocs[] {
  return Object.entries(fields(reply)).flatMap(([name, doc]) => {
    const { summary, arguments: syntax, subcommands } = fields(doc)
    const command = { name: name.toUpperCase().replace('|', ' '), summary: text(summary), syntax: items(syntax).map(formatArgument).join(' ') }
    return subcommands ? parseDocs(subcommands) : [command]
  })
}

function formatArgument(argument: Reply): string {
  const { name, type, token, flags, arguments: inner } = fields(argument)
  const parts = items(inner).map(formatArgument)
  const value =
    type === 'pure-token' ? '' : type === 'oneof' ? parts.join(' | ') : type === 'block' ? parts.join(' ') : text(name)
  const all = [token ? text(token) : '', value].filter(Boolean).join(' ')
  const options = items(flags).map(text)
  const repeated = options.includes('multiple') ? `${all} …` : all
  return options.includes('optional') ? `[${repeated}]` : repeated
}
