// Shared by the browser tests of the dashboard's operator pages.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import Redis from "ioredis";

// Generous, so that only a real failure reaches it.
const TIMEOUT_MS = 120_000;

export const region = (parent, name) => parent.getByRole("region", { name, exact: true });
export const button = (parent, name) => parent.getByRole("button", { name, exact: true });
export const shows = (parent, text) => parent.getByText(text).first().waitFor();
export const showsAlert = (parent, text) => parent.getByRole("alert").filter({ hasText: text }).first().waitFor();
export const showsHealthy = (page) => page.getByRole("heading", { name: "Healthy", exact: true }).waitFor();
export const goTo = (page, title) => page.getByRole("navigation").getByRole("link", { name: title, exact: true }).click();

/** Returns the texts of the cells of a table, by row. */
export function readTable(parent) {
  return parent.locator("tbody tr").evaluateAll((rows) => rows.map((row) => [...row.cells].map((cell) => cell.innerText.trim())));
}

/** Repeats `assertions` until they hold. */
export async function eventually(assertions) {
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await assertions();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(200);
    }
  }
}

export function connect(port, options = {}) {
  // A test that needs the connection sees the error in its next command.
  return new Redis(Number(port), "127.0.0.1", options).on("error", () => {});
}

export async function infoField(node, name) {
  return new RegExp(`^${name}:(.*)`, "m").exec(await node.info())?.[1];
}

/** Runs `action` while the processes of `nodes` are stopped. */
export async function whileFrozen(nodes, action) {
  const ids = await Promise.all(nodes.map(async (node) => Number(await infoField(node, "process_id"))));
  assert(ids.every((id) => id > 1));
  for (const id of ids) process.kill(id, "SIGSTOP");
  try {
    await action();
  } finally {
    for (const id of ids) process.kill(id, "SIGCONT");
  }
}

/** Opens the dialog of the node with the cluster port `port`. */
export async function openNode(page, port) {
  await region(page, "Shards and nodes").getByRole("button", { name: `:${port} ` }).click();
  return page.getByRole("dialog");
}

/** Clicks an action, such as `Drain`, and its confirmation. */
export async function confirm(parent, action) {
  await parent.getByRole("button", { name: new RegExp(`^${action}`) }).click();
  await button(parent, `Yes, ${action.toLowerCase()}`).click();
}

/** Opens the form of a directive, and returns the directive's row. */
export async function editDirective(page, name) {
  await goTo(page, "Configuration");
  await page.getByPlaceholder("Name or description").fill(name);
  await button(page, `Change ${name}`).click();
  return page.getByRole("listitem").filter({ has: page.getByRole("heading", { name, exact: true }) });
}

export async function setDirective(page, name, value) {
  const row = await editDirective(page, name);
  await row.getByLabel(`New value of ${name}`).fill(value);
  await button(row, "Set on all nodes").click();
  return row;
}
