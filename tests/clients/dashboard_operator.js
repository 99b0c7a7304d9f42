// Browser test of the pages for operators. What they show is compared with the nodes and with `cluster-cli`.
//
// Usage: `dashboard_operator.js CHROMIUM URL CLUSTER_CLI BACKUP_DIR STANDALONE_PORT PORT PORT PORT`, with the
// cluster ports of an empty cluster of three shards, without replicas and without a password. The first node
// serves the page and has the standalone port.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { promisify } from "node:util";

import { SCREENS, browser, check, openPage } from "./browser.js";
import {
  button, confirm, connect, editDirective, eventually, goTo, openNode, readTable, region, setDirective, shows,
  showsAlert, showsHealthy, whileFrozen,
} from "./dashboard_support.js";

const HTML = "<img/src=x/onerror=globalThis.injected=1>";

const [url, cliPath, backupDir, standalonePort, ...ports] = process.argv.slice(3);
const addresses = ports.map((port) => `127.0.0.1:${port}`);
const nodes = ports.map((port) => connect(port));
const redis = connect(standalonePort);
const range = (length) => Array.from({ length }, (_, index) => index);
const cli = async (...words) => (await promisify(execFile)(cliPath, words)).stdout;
const configValues = (name) => Promise.all(nodes.map(async (node) => (await node.config("GET", name))[1]));

await cli("colocate", "--db", "1", "--yes", "--node", addresses[0]);
await redis.mset(range(300).flatMap((index) => [`key:${index}`, "value"]));
await redis.mset(range(40).flatMap((index) => [`{large}${index}`, "value"]));
await cli("backup", backupDir, "--node", addresses[0]);
const { shards, keys } = JSON.parse(await cli("status", "--json", addresses[0]));
const shardIndexOf = (node) => shards.findIndex((shard) => shard.nodes[0].address === addresses[node]);
const letterOf = (node) => "ABC"[shardIndexOf(node)];
const ownerOf = (slot) => range(3).find((node) => shards[shardIndexOf(node)].slots.some(([first, last]) => first <= slot && slot <= last));

const { page, errors } = await openPage(url, SCREENS[0]);
const main = page.getByRole("main");
const tile = (title) => main.locator("dl > div").filter({ hasText: title });
const isSelected = (name) => page.getByRole("button", { name, exact: true, pressed: true }).waitFor();
const legend = (title) => page.getByRole("figure").filter({ hasText: title }).locator("figcaption");

async function select(name) {
  await button(main, name).click();
  await isSelected(name);
}

console.log("The overview, also after a reload");
await showsHealthy(page);
await page.reload();
await showsHealthy(page);
await shows(main, `3 shards, 3 nodes. Keys: ${keys}`);
for (const [index, shard] of shards.entries()) await shows(region(page, `Shard ${"ABC"[index]}`), `${shard.nodes[0].keys} keys`);
await shows(region(page, "Endpoints"), `redis://127.0.0.1:${standalonePort}`);
await shows(region(page, "Colocation rules"), "Database 1");
await shows(region(page, "Last backup"), / ago$/);

console.log("The node dialog is in the URL, and reports a failed drain as cluster-cli does");
const dialog = await openNode(page, ports[1]);
await page.reload();
await shows(dialog, await nodes[1].cluster("MYID"));
await confirm(dialog, "Drain");
const { stderr } = await cli("drain", "--yes", addresses[1]).then(assert.fail, (error) => error);
const failure = (await dialog.getByRole("alert").textContent()).trim();
assert(failure && stderr.includes(failure), `${failure} is not in ${stderr}`);
await check(page, "node dialog");
await nodes[1].cluster("UNDRAIN");
await page.goBack();
await dialog.waitFor({ state: "detached" });

console.log("Configuration");
await shows(await setDirective(page, "maxmemory-samples", "7"), "default 5");
assert.deepEqual(await configValues("maxmemory-samples"), ["7", "7", "7"]);
const invalid = await setDirective(page, "maxmemory-policy", HTML);
await showsAlert(invalid, "CONFIG SET failed");
assert.deepEqual(await configValues("maxmemory-policy"), ["noeviction", "noeviction", "noeviction"]);
await button(invalid, "Cancel").click();
await shows(await setDirective(page, "hash-max-listpack-entries", "77"), "default 512");
assert.deepEqual(await configValues("hash-max-listpack-entries"), ["77", "77", "77"]);
const perNode = await editDirective(page, "replica-priority");
await perNode.getByLabel("Node").selectOption({ label: addresses[2] });
await perNode.getByLabel("New value").fill("50");
await button(perNode, "Set on this node").click();
await shows(perNode, `50 on ${addresses[2]}`);
assert.deepEqual(await configValues("replica-priority"), ["100", "100", "50"]);
await nodes[1].config("SET", "maxmemory-samples", "8");
await page.getByRole("searchbox").fill("maxmemory");
await page.getByLabel("Non-default values only").check();
await page.reload();
await shows(main, `8 on ${addresses[1]}`);
await shows(main, "The nodes differ");
assert.deepEqual(await main.getByRole("heading", { level: 3 }).allTextContents(), ["maxmemory-samples"]);
await nodes[1].config("SET", "maxmemory-samples", "7");

console.log("Clients keep their order, and can be disconnected");
const clients = ports.flatMap((port) => range(2).map((index) => connect(port, { connectionName: `${HTML}${port}-${index}`, retryStrategy: null })));
await Promise.all(clients.map((client) => client.ping()));
await goTo(page, "Clients");
await page.getByRole("searchbox").fill("onerror");
const clientNames = async () => (await readTable(main)).map(([client]) => client);
await eventually(async () => assert.equal((await clientNames()).length, clients.length));
const names = await clientNames();
await page.reload();
await eventually(async () => assert.deepEqual(await clientNames(), names));
const victimName = `${HTML}${ports[2]}-0`;
const victimRow = main.getByRole("row").filter({ hasText: victimName });
await button(victimRow, /^Disconnect/).click();
await button(victimRow, "No").click();
await Promise.all([once(clients[4], "end"), confirm(victimRow, "Disconnect")]);
await eventually(async () => assert.deepEqual(await clientNames(), names.filter((name) => !name.includes(victimName))));
for (const client of clients) client.disconnect();

console.log("Commands keep their order, and the logs have the client's address");
await redis.config("RESETSTAT");
await redis.config("SET", "commandlog-request-larger-than", "5000", "commandlog-reply-larger-than", "5000");
const writer = connect(standalonePort, { connectionName: "writer" });
await writer.strlen("key:0");
await goTo(page, "Commands");
await shows(main, "STRLEN");
const commandNames = async () => (await readTable(main)).map(([name]) => name);
const initialNames = await commandNames();
await Promise.all(range(900).map((index) => writer.strlen(`key:${index}`)));
await eventually(async () => assert.equal((await readTable(main)).find(([name]) => name === "STRLEN")[1], "901"));
assert.deepEqual((await commandNames()).slice(0, initialNames.length), initialNames);
await redis.config("SET", "commandlog-execution-slower-than", "0");
await writer.set(HTML, "x".repeat(6000));
await writer.get(HTML);
await redis.config("SET", "commandlog-execution-slower-than", "-1");
await writer.del(HTML);
for (const [view, command] of [["Slow", "get"], ["Large requests", "set"], ["Large replies", "get"]]) {
  await select(view);
  const entry = region(page, view).getByRole("row").filter({ hasText: `${command} ${HTML}` });
  await shows(entry, `127.0.0.1:${writer.stream.localPort}`);
}
await page.goBack();
await isSelected("Large requests");
await redis.call("COMMANDLOG", "RESET", "large-request");
await page.reload();
await main.getByRole("link", { name: "commandlog-request-larger-than" }).click();
await button(page, "Change commandlog-request-larger-than").waitFor();
await goTo(page, "Commands");
await isSelected("By command");
writer.disconnect();

console.log("Slots");
await redis.config("SET", "cluster-slot-stats-enabled", "yes");
await redis.get("{large}0");
const slot = await nodes[0].cluster("KEYSLOT", "large");
const owner = ownerOf(slot);
const slotKeys = await nodes[owner].cluster("COUNTKEYSINSLOT", slot);
await goTo(page, "Slots");
const largest = region(page, "Largest slots");
await largest.getByRole("link", { name: String(slot), exact: true }).click();
assert.deepEqual((await readTable(largest))[0].slice(0, 3), [String(slot), letterOf(owner), String(slotKeys)]);
assert.deepEqual((await readTable(region(page, "Shards"))).map((row) => Number(row[2])), shards.map((shard) => shard.nodes[0].keys));
for (const color of ["Keys", "Bytes", "Shard", "Load"]) await select(color);
await page.reload();
await isSelected("Load");
await region(page, "Busiest slots").getByRole("link", { name: String(slot), exact: true }).waitFor();
await shows(main, `Slot ${slot}, shard ${letterOf(owner)}, ${slotKeys} keys`);
const map = page.getByRole("slider");
await map.click({ position: { x: 1, y: 1 } });
await map.press("ArrowDown");
await map.press("ArrowRight");
await shows(main, "Slot 129, shard A");
assert.match(page.url(), /slot=129/);

console.log("A migration can be paused, resumed and canceled");
const importer = nodes[(owner + 1) % nodes.length];
async function hasJobState(state) {
  const [job] = await importer.cluster("MIGRATION", "STATUS", "ALL");
  assert.equal(job[job.indexOf("state") + 1], state);
}
// The slot needs several chunks, and the rate limit delays all but the first.
await redis.mset(range(4000).flatMap((index) => [`{large}padding${index}`, "x".repeat(2000)]));
await redis.config("SET", "migration-max-bytes-per-sec", "1");
await importer.cluster("MIGRATION", "IMPORT", slot, slot);
const migrations = region(page, "Migrations");
await button(migrations, "Pause").click();
await eventually(() => hasJobState("paused"));
await button(migrations, "Resume").click();
await eventually(() => hasJobState("streaming"));
await goTo(page, "Overview");
await confirm(region(page, "Active slot migrations"), "Cancel");
await eventually(() => hasJobState("cancelled"));
await redis.del(range(4000).map((index) => `{large}padding${index}`));

console.log("Events");
await goTo(page, "Events");
for (const [type, included, excluded] of [
  ["Nodes and leaders", "was elected leader", "maxmemory-samples"],
  ["Slots", "migration", "was elected leader"],
  ["Changes", "maxmemory-samples", "was elected leader"],
]) {
  await select(type);
  await shows(region(page, "Events"), included);
  assert.equal(await main.getByText(excluded).count(), 0, type);
}
await page.reload();
await isSelected("Changes");
await select("All");
await shows(main, "was elected leader");

console.log("History sums the samples of the selected nodes");
await goTo(page, "History");
const showsKeys = (count) => legend("Keys (all replicas)").getByText(String(count), { exact: true }).waitFor();
await showsKeys(keys);
await page.getByLabel("Nodes").selectOption({ label: `All of shard ${letterOf(1)}` });
await page.reload();
await showsKeys(await nodes[1].dbsize());
await page.getByLabel("Nodes").selectOption({ label: addresses[2] });
await showsKeys(await nodes[2].dbsize());
await page.getByLabel("Nodes").selectOption({ label: "All nodes" });
for (const span of ["Day", "Week"]) {
  await select(span);
  await legend("Memory").getByText(/MiB$/).waitFor();
}
await page.goBack();
await isSelected("Day");

console.log("A step that lacks a node is not shown as the total");
// The phases of real nodes are arbitrary, so these samples are made up. Only the second node has any load.
const STEP_COUNT = 40;
const start = Math.floor(Date.now() / 10_000 - STEP_COUNT) * 10_000;
const sample = (at, commands) => ["time", at, "json", JSON.stringify({ commands_per_second: commands })];
const idle = range(STEP_COUNT).map((step) => sample(start + step * 10_000 + 1000, 0));
// It is down for the steps 15 to 24, is late for step 30, and is not yet due for the last step.
const busySteps = range(STEP_COUNT - 1).filter((step) => (step < 15 || step >= 25) && step !== 30);
const busy = busySteps.map((step) => sample(start + step * 10_000 + (step > 30 ? 100 : 9900), 200));
const json = range(3).map((node) => ({ id: shards[shardIndexOf(node)].nodes[0].id, replies: [node === 1 ? busy : idle] }));
await page.route("**/api/run", (route) => (route.request().postData().includes("SAMPLES") ? route.fulfill({ json }) : route.continue()));
await select("Hour");
await shows(main, `They lack samples of ${addresses[1]}.`);
const commandLegend = legend("Commands per second");
assert.match(await commandLegend.textContent(), /second\s+200$/);
const chart = page.getByRole("img", { name: "Commands per second" });
const { width } = await chart.boundingBox();
const hoverStep = (step) => chart.hover({ position: { x: (width * (step - 0.5)) / (STEP_COUNT - 2), y: 60 } });
await hoverStep(20);
assert.match(await commandLegend.textContent(), /Incomplete\s+0$/);
await hoverStep(30);
assert.match(await commandLegend.textContent(), /\d\s+200$/);
await page.unrouteAll();

console.log("A frozen shard is unknown, and the totals are partial");
await goTo(page, "Overview");
const reachableKeys = keys - (await nodes[2].dbsize());
await whileFrozen([nodes[2]], async () => {
  const gap = `Incomplete, without ${addresses[2]}`;
  await shows(region(page, `Shard ${letterOf(2)}`), "Keys unknown");
  await shows(main, `Keys: at least ${reachableKeys}`);
  await shows(tile("Total memory"), "at least");
  await shows(region(page, "Recent events"), gap);
  await goTo(page, "Slots");
  await shows(largest, `shard ${letterOf(2)} has no leader`);
  assert.equal((await readTable(region(page, "Shards")))[shardIndexOf(2)][2], "unknown");
  await goTo(page, "Clients");
  await shows(main, gap);
});

console.log("A frozen node that serves the page is not healthy");
await goTo(page, "Overview");
await showsHealthy(page);
await whileFrozen([nodes[0]], async () => {
  await showsAlert(main, "This node is not responding");
  await shows(main, "Cluster state unknown");
  await shows(main, "Not updated since");
  assert.doesNotMatch(`${await page.title()} ${await page.locator("body").textContent()}`, /Healthy/);
});
await showsHealthy(page);

assert.equal(await page.evaluate(() => globalThis.injected), undefined);
assert.deepEqual(errors, []);
await browser.close();
for (const connection of [redis, ...nodes]) connection.disconnect();
console.log("passed");
