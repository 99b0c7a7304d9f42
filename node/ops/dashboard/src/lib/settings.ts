// The configuration directives, with their values on the nodes.

import { callOnNodes, fetchDirectives } from './api'
import type { Directive } from './api-types'
import type { PartialResult } from './data'
import { fields, text } from './reply'

/** `values` has the value by node ID, for the nodes that have reported one. Secrets are hidden. */
export type Setting = Directive & { values: Map<string, string> }
export type SettingGroup = { title: string; settings: Setting[] }

/** Also replaces an empty secret: a node's `requirepass` is empty if the password was set through another node. */
const HIDDEN = 'hidden'

export async function fetchSettings(): Promise<PartialResult<SettingGroup[]>> {
  const [result, groups] = await Promise.all([callOnNodes(['CONFIG', 'GET', '*']), fetchDirectives()])
  const configurations = result.value.map(({ node, reply }) => ({ node, configuration: fields(reply) }))
  function toSetting(directive: Directive): Setting {
    const values = new Map<string, string>()
    for (const { node, configuration } of configurations) {
      if (!(directive.name in configuration)) continue
      const value = text(configuration[directive.name])
      values.set(node, directive.is_secret ? HIDDEN : value)
    }
    return { ...directive, values }
  }
  return result.map(() => groups.map(({ title, directives }) => ({ title, settings: directives.map(toSetting) })))
}

export function isNonDefault(setting: Setting): boolean {
  return !setting.is_secret && [...setting.values.values()].some((value) => value !== setting.default)
}
