// Browser test of the dashboard's navigation, operations and users.
//
// Usage: `dashboard.js CHROMIUM URL PASSWORD PORT PORT PORT`, with the cluster ports of a shard of three nodes
// that have no standalone port. The first node serves the page. After the line `ready`, the calling test kills
// the second one, and after `failure shown` it restarts that node.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

import { SCREENS, browser, check, openPage } from "./browser.js";
import {
  button, confirm, connect, editDirective, eventually, goTo, infoField, openNode, region, setDirective, shows, showsAlert,
  showsHealthy, whileFrozen,
} from "./dashboard_support.js";

/** The role of the manual. */
const MANUAL = readFileSync(new URL("../../docs/monitoring.md", import.meta.url), "utf8");
const READ_ONLY_RULES = /ACL SETROLE read-only (.*?)\nOK/s.exec(MANUAL)[1].replace(/['\\]/g, "").split(/\s+/);

const OPERATOR_PAGES = {
  Overview: "No backup is recorded",
  Slots: "Share of keys",
  Events: "was elected leader of shard",
  Commands: "Share of total time",
  Clients: "Last command",
  Configuration: "maxmemory-policy",
  History: "Where the time goes",
};
const DATA_PAGES = ["Keys", "Indexes", "Feeds", "Big keys", "Console"];

const [url, password, ...ports] = process.argv.slice(3);
const nodes = ports.map((port) => connect(port, { password }));
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

async function logIn(page, name, secret) {
  await page.getByLabel("User").fill(name);
  await page.getByLabel("Password").fill(secret);
  await button(page, "Log in").click();
}

async function logOut(page) {
  await button(page, /^Log out/).click();
  await shows(page, "You have logged out.");
}

/** Waits until the page has loaded all its values. */
async function showsPage(page, title) {
  await page.waitForFunction((start) => document.title.startsWith(start), title);
  if (title in OPERATOR_PAGES) await shows(page.getByRole("main"), OPERATOR_PAGES[title]);
  await page.getByText("Loading…").first().waitFor({ state: "detached" });
}

async function findLeader() {
  const roles = await Promise.all(nodes.map((node) => infoField(node, "role")));
  assert.equal(roles.filter((role) => role === "master").length, 1);
  return roles.indexOf("master");
}

await eventually(async () => nodes[await findLeader()].set("app:greeting", "good morning"));

console.log("Every page fits the screen and is accessible");
const pages = [];
for (const screen of SCREENS) {
  const { page, errors } = await openPage(url, screen);
  await logIn(page, "", "wrong");
  await shows(page, "Invalid user name or password");
  await check(page, "login");
  await logIn(page, "", password);
  await showsHealthy(page);
  const menu = button(page, "Pages");
  for (const title of Object.keys(OPERATOR_PAGES)) {
    if (await menu.isVisible()) await menu.click();
    await goTo(page, title);
    await showsPage(page, title);
    // Checking the unfiltered list would take axe a minute.
    if (title === "Configuration") await page.getByRole("searchbox").fill("maxmemory-policy");
    await check(page, title);
  }
  assert.deepEqual(errors, []);
  pages.push({ page, errors });
}
const [{ page, errors }, phone] = pages;
const main = page.getByRole("main");
await phone.page.close();

console.log("The theme, the session and the page survive a reload");
await button(page, "Toggle theme").click();
await page.reload();
await showsPage(page, "History");
assert.equal(await page.locator("html").getAttribute("data-theme"), "dark");
await page.getByRole("link", { name: "Skip to content" }).press("Enter");
assert.equal(await page.locator(":focus").getAttribute("id"), "content");
await page.getByRole("link", { name: "Quoris" }).click();

console.log("ready");
await lines.next();
await shows(main, `Incomplete, without 127.0.0.1:${ports[1]}`);
await shows(main, "is unreachable");
await main.locator("summary").first().click();
await main.locator("details[open] p").waitFor();
await check(page, "with an unreachable node");
console.log("failure shown");
await lines.next();
await showsHealthy(page);

console.log("Failover, drain and undrain");
const target = ((await eventually(findLeader)) + 1) % nodes.length;
const dialog = await openNode(page, ports[target]);
await button(dialog, "Make leader").click();
await button(dialog, "No").click();
await confirm(dialog, "Make leader");
await shows(dialog, `127.0.0.1:${ports[target]} is now the leader of shard A`);
assert.equal(await eventually(findLeader), target);
await confirm(dialog, "Drain");
await shows(dialog, "is drained");
assert.equal(await infoField(nodes[target], "quoris_draining"), "1");
assert.notEqual(await eventually(findLeader), target);
await confirm(dialog, "Undrain");
await shows(dialog, "is no longer drained");
assert.equal(await infoField(nodes[target], "quoris_draining"), "0");
await button(dialog, "Close").click();

console.log("A shard without a quorum has an unknown number of keys");
await shows(main, "Keys: 1");
await whileFrozen(nodes.slice(1), async () => {
  await shows(main, "Part of the cluster is unavailable");
  await shows(region(page, "Shard A"), "Keys unknown");
  await shows(main, "Keys: unknown");
});
await showsHealthy(page);

console.log("Logging out clears everything");
await eventually(() => nodes[0].acl("SETROLE", "read-only", ...READ_ONLY_RULES));
await eventually(() => nodes[0].acl("SETUSER", "watcher", "on", ">watch", "role=read-only"));
await eventually(() => nodes[0].acl("SETUSER", "app", "on", ">app", "~app:*", "+@read", "+ping", "+select"));
await goTo(page, "Clients");
await page.getByRole("searchbox").fill("private");
await page.evaluate(() => (globalThis.leftOver = true));
const { session } = await page.evaluate(() => JSON.parse(sessionStorage.getItem("quoris-session")));
await logOut(page);
assert.equal(page.url(), url);
assert.deepEqual(await page.evaluate(() => [globalThis.leftOver, Object.keys(sessionStorage)]), [undefined, []]);
const headers = { "quoris-session": session };
assert.equal((await page.request.post(`${url}api/status`, { headers, data: {} })).status(), 401);

console.log("The read-only role sees every page, and changes nothing");
await eventually(() => nodes[0].call("FT.CREATE", "visible", "SCHEMA", "title", "TEXT"));
await logIn(page, "watcher", "watch");
await showsHealthy(page);
await goTo(page, "Indexes");
await main.getByRole("row", { name: /^visible .* Ready/ }).waitFor();
for (const title of [...Object.keys(OPERATOR_PAGES), ...DATA_PAGES]) {
  await goTo(page, title);
  await showsPage(page, title);
  await eventually(async () => assert.deepEqual(await page.getByRole("alert").allTextContents(), [], title));
  assert.doesNotMatch(await main.textContent(), /NOPERM/, title);
}
await goTo(page, "Slots");
await showsPage(page, "Slots");
assert.doesNotMatch(await main.textContent(), /\+cluster\|/);
await goTo(page, "Clients");
const clientIds = await Promise.all(nodes.map((node) => node.client("ID")));
await confirm(main.locator("tbody tr").first(), "Disconnect");
await showsAlert(main, "+client|kill");
assert.deepEqual(await Promise.all(nodes.map((node) => node.client("ID"))), clientIds);
await showsAlert(await setDirective(page, "maxmemory-samples", "9"), "+config|set");
assert.deepEqual(await nodes[0].config("GET", "maxmemory-samples"), ["maxmemory-samples", "5"]);
await goTo(page, "Overview");
const follower = ((await eventually(findLeader)) + 1) % nodes.length;
await openNode(page, ports[follower]);
await confirm(dialog, "Make leader");
await showsAlert(dialog, "+cluster|failover");
await confirm(dialog, "Drain");
await showsAlert(dialog, "+cluster|drain");
assert.equal(await infoField(nodes[follower], "quoris_draining"), "0");
await page.keyboard.press("Escape");
await logOut(page);

console.log("A restricted user sees which permission is missing");
await logIn(page, "app", "app");
for (const [title, rule] of Object.entries({
  Overview: "+cluster|events",
  Slots: "+cluster|myid",
  History: "+cluster|samples",
  Events: "+cluster|events",
  Commands: "+info",
  Clients: "+client|list",
  Configuration: "+config|get",
})) {
  await goTo(page, title);
  await showsAlert(main, rule);
  assert.doesNotMatch(await main.textContent(), /No events|No clients|No samples|NaN|Unavailable/, title);
  assert.equal(await main.getByRole("table").count(), 0, title);
}
await page.getByRole("banner").getByRole("link", { name: "State unknown" }).click();
await shows(main, "Cluster state unknown");
await goTo(page, "Keys");
await shows(main, "app:greeting");

console.log("A deleted user returns to the login form");
await nodes[0].acl("DELUSER", "app");
await shows(page, "Your session has expired");

console.log("A new password is hidden, and requires a new login");
await logIn(page, "default", password);
const row = await editDirective(page, "requirepass");
await row.getByLabel("New value of requirepass").fill("new secret");
await row.getByLabel("Repeat the value").fill("typo");
await button(row, "Set on all nodes").click();
await showsAlert(row, "The two values differ");
await row.getByLabel("Repeat the value").fill("new secret");
await button(row, "Set on all nodes").click();
await logIn(page, "default", "new secret");
for (const node of nodes) await eventually(() => node.auth("new secret"));
await button(await editDirective(page, "requirepass"), "Cancel").click();
await shows(row, "hidden");
assert(!(await page.content()).includes("new secret"));
await confirm(await editDirective(page, "requirepass"), "Remove");
await shows(row, "hidden");
await eventually(async () => assert.match(String(await nodes[0].acl("LIST")), /user default on [^,]*nopass/));

assert.deepEqual(errors, []);
await browser.close();
for (const node of nodes) node.disconnect();
process.stdin.destroy();
console.log("passed");
