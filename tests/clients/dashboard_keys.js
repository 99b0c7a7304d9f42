// Browser test of the key browser and the overview.
//
// Usage: `dashboard_keys.js CHROMIUM URL STANDALONE_PORT SOURCE_PORT TARGET_PORT`. The last two are the cluster
// ports of the shard with the hash tag `b`, and of the other one.
//
// Expects an empty cluster of two shards, with a backup and a colocation rule for the prefix `bull:`. Every
// change that is made in the browser is verified through the standalone port.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import Redis from "ioredis";

import { SCREENS, browser, check, openPage } from "./browser.js";

const HTML = `<img src=x onerror="globalThis.injected=1"><script>globalThis.injected=1</script>`;
const EXPIRES_AT = 4_000_000_000;

const [url, port, ...clusterPorts] = process.argv.slice(3);
const redis = new Redis(Number(port), "127.0.0.1");
const range = (length) => Array.from({ length }, (_, index) => index);
const bytes = (text) => Buffer.from(text, "latin1");

await redis.select(1);
for (const tag of range(1000)) await redis.mset(range(1000).flatMap((index) => [`{${tag}}:${index}`, ""]));
// These two are on different shards.
for (const name of ["needle:{a}", "needle:{b}"]) await redis.sadd(name, "member");
await redis.select(0);

const { page, errors } = await openPage(url, SCREENS[0]);
const region = (name) => page.getByRole("region", { name, exact: true });
const [results, view, dialog] = [region("Search results"), region("Selected key"), page.getByRole("dialog")];
const button = (parent, name) => parent.getByRole("button", { name, exact: true });
const shows = (parent, text) => parent.getByText(text, { exact: true }).first().waitFor();

async function search(pattern, status) {
  await page.getByLabel("Pattern").fill(pattern);
  await page.keyboard.press("Enter");
  await shows(results, status);
}

async function open(pattern, text = /^Shard [AB]$/) {
  await search(pattern, "1 key found");
  await results.getByRole("listitem").click();
  await shows(view, text);
}

/** Fills in and confirms the dialog of an action. With `error`, the change must fail. */
async function change(action, values, error) {
  await button(view, action).click();
  for (const [index, value] of values.entries()) await dialog.getByRole("textbox").nth(index).fill(value);
  await button(dialog, /^(Save|Yes, delete)$/).click();
  if (error) {
    assert.match(await dialog.getByRole("alert").textContent(), error);
    await button(dialog, "Cancel").click();
  }
  await dialog.waitFor({ state: "detached" });
}

/** Returns the texts of `selector` on all pages, of which there must be several. */
async function readPages(parent, selector) {
  const texts = [];
  for (let number = 1; ; number++) {
    await shows(parent, `Page ${number}`);
    texts.push(...(await parent.locator(selector).allTextContents()));
    if (await button(parent, "Next").isDisabled()) return texts;
    await button(parent, "Next").click();
  }
}

console.log("The overview");
await shows(region("Endpoints"), `redis://127.0.0.1:${port}`);
await shows(region("Colocation rules"), "bull:");
await shows(region("Last backup"), / ago$/);

console.log("A million keys: the first page needs no full scan, and a search finds each match once");
await page.goto(`${url}#/keys`);
await page.getByLabel("Database").selectOption({ label: "Database 1 (1,000,002 keys)" });
await shows(results, /keys found so far/);
assert.equal(await results.getByRole("listitem").count(), 50);
await search("{1??}:7", /keys found/);
assert.deepEqual((await readPages(results, ".name")).sort(), range(100).map((index) => `{${100 + index}}:7`));
await page.getByLabel("Pattern").fill("");
await page.getByLabel("Type").selectOption("set");
await shows(results, "2 keys found");
await page.getByLabel("Database").selectOption("0");
await page.getByLabel("Type").selectOption("");

console.log("Every data type is paged");
const elements = range(600).map((index) => `e${index}`);
await redis.hset("hash", elements.flatMap((element) => [element, "v"]));
await redis.rpush("list", elements);
await redis.sadd("set", elements);
await redis.zadd("zset", elements.flatMap((element, score) => [score, element]));
await Promise.all(elements.map((element) => redis.xadd("stream", "*", "f", element)));
for (const [name, column] of Object.entries({ hash: 1, list: 2, set: 1, zset: 1, stream: 2 })) {
  await open(name);
  assert.deepEqual((await readPages(view, `td:nth-child(${column}) .text`)).sort(), elements.toSorted(), name);
  await redis.del(name);
}
const long = range(30_000).join(" ");
await redis.set("long", long);
await open("long");
assert(await button(view, "Edit value").isDisabled());
assert.equal((await readPages(view, "pre")).join(""), long);

console.log("Changes keep the TTL");
// The key is colocated, which ordinary connections to the cluster port cannot access.
const key = "bull:key";
const call = (line) => redis.call(...line.split(" ").toSpliced(1, 0, key));
for (const [create, changes, read, expected] of [
  ["SET old", [["Edit value", ["grün\\n\n"]]], "GET", "grün\\n\n"],
  [
    `HSETEX EXAT ${EXPIRES_AT} FIELDS 1 a 1`,
    [["Edit a", ["2"]]],
    "HEXPIRETIME FIELDS 1 a",
    [EXPIRES_AT],
  ],
  [
    "HSET a 1 b 2",
    [["Edit a", ["3"]], ["Delete b", []], ["Add field", ["c", "4"]], ["Add field", ["a", "5"], /already exists/]],
    "HMGET a b c",
    ["3", null, "4"],
  ],
  ["RPUSH a b a", [["Edit 1", ["c"]], ["Delete 2", []], ["Add element", ["d"]]], "LRANGE 0 -1", ["a", "c", "d"]],
  ["SADD a", [["Add member", ["b"]], ["Delete a", []]], "SMEMBERS", ["b"]],
  ["ZADD 0.1 a 2 b", [["Edit a", ["9"]], ["Delete b", []], ["Add member", ["c", "5"]]], "ZRANGE 0 -1", ["c", "a"]],
  ["ZADD -inf a 1e20 b", [["Edit a", ["1"]], ["Delete b", []]], "ZRANGE 0 -1 WITHSCORES", ["a", "1"]],
  ["XADD 1-1 a 1", [["Add entry", ["b", "2"]], ["Delete 1-1", []]], "XLEN", 1],
  ['JSON.SET $ {"a":1}', [["Edit $", ['{"a": [2]}']]], "JSON.GET", '{"a":[2]}'],
  ["BF.ADD a", [["Add item", ["b"]]], "BF.CARD", 2],
]) {
  for (const line of ["DEL", create, `EXPIREAT ${EXPIRES_AT}`]) await call(line);
  await open(key);
  for (const args of changes) await change(...args);
  assert.deepEqual([await call(read), await call("EXPIRETIME")], [expected, EXPIRES_AT], create);
}

console.log("A value that has changed since it was displayed is not overwritten or deleted");
for (const [create, concurrent, action, values] of [
  ["SET a", "APPEND b", "Edit value", ["x"]],
  ["HSET a 1", "HSET a 2", "Edit a", ["x"]],
  ["HSET a 1", "HSET a 2", "Delete a", []],
  ["ZADD 1 a", "ZADD 2 a", "Delete a", []],
  ["ZADD 1 a", "ZADD 2 a", "Edit a", ["3"]],
  ["RPUSH a b", "LPOP", "Edit 0", ["x"]],
  ["RPUSH a b", "LPOP", "Delete 0", []],
]) {
  for (const line of ["DEL", create]) await call(line);
  await open(key);
  // The value changes just before the request that writes, so a check in an earlier request would miss it.
  let before;
  await page.route("**/api/run", async (route) => {
    if (/SET|HDEL|ZADD|ZREM/.test(route.request().postData())) {
      await call(concurrent);
      before = await redis.dumpBuffer(key);
    }
    await route.continue();
  });
  await change(action, values, /has changed/);
  await page.unrouteAll({ behavior: "wait" });
  assert.deepEqual(await redis.dumpBuffer(key), before, create);
}

console.log("An open key can be edited during and after the migration of its slot");
const [source, target] = clusterPorts.map((clusterPort) => new Redis(Number(clusterPort), "127.0.0.1"));
async function jobField(node, name) {
  const [job = []] = await node.cluster("MIGRATION", "STATUS", "ALL");
  return job[job.indexOf(name) + 1];
}
await redis.hset("{b}hash", "during", "old", "after", "old");
// The slot needs several chunks, and the rate limit delays all but the first.
await redis.mset(range(4000).flatMap((index) => [`{b}${index}`, "x".repeat(2000)]));
await source.config("SET", "migration-max-bytes-per-sec", 1);
await open("{b}hash");
const slot = await source.cluster("KEYSLOT", "b");
await target.cluster("MIGRATION", "IMPORT", slot, slot);
while (!((await jobField(source, "attempt")) > 0)) await sleep(50);
await change("Edit during", ["new"]);
assert.equal(await source.hget("{b}hash", "during"), "new");
await source.config("SET", "migration-max-bytes-per-sec", 0);
for (const node of [source, target]) while ((await jobField(node, "state")) !== "moved") await sleep(50);
await change("Edit after", ["new"]);
assert.deepEqual(await target.hvals("{b}hash"), ["new", "new"]);

console.log("A change to an expired key fails");
for (const action of ["Edit TTL", "Edit value"]) {
  await call(`SET a EXAT ${EXPIRES_AT}`);
  await open(key);
  await call("EXPIREAT 1");
  await change(action, [""], /no longer exists/);
}

console.log("A change with an unknown outcome cannot be retried, and reloads the key");
for (const fail of [
  (route) => route.abort(),
  (route) => route.fulfill({ status: 504 }),
  (route) => route.fulfill({ body: "[" }),
  (route) => route.fulfill({ json: [{ error: "timed out" }] }),
  (route) => route.fulfill({ json: [{ replies: ["OK", "OK", { error: "ERR outcome unknown [OutcomeUnknown]" }] }] }),
]) {
  for (const line of ["DEL", "RPUSH a a a"]) await call(line);
  await open(key, "3 elements");
  await page.route("**/api/run", (route) =>
    route.request().postData().includes("EVAL") ? route.fetch().then(() => fail(route)) : route.continue(),
  );
  await button(view, "Delete 0").click();
  await button(dialog, "Yes, delete").click();
  await shows(dialog, /The outcome is unknown/);
  assert(await button(dialog, "Yes, delete").isDisabled());
  await shows(view, "2 elements");
  await page.unrouteAll({ behavior: "wait" });
  await button(dialog.locator("form"), "Close").click();
  assert.equal(await call("LLEN"), 2);
}

console.log("TTLs, and deletion only after confirmation");
await change("Edit TTL", [""]);
await change("Edit TTL", ["0"], /positive integer/);
await change("Edit TTL", ["864000"]);
await shows(view, "Expires in 10 d");
await change("Edit TTL", [""]);
await button(view, "Delete key").click();
await check(page, "confirmation");
await button(dialog, "Cancel").click();
assert.equal(await call("TTL"), -1);
await change("Delete key", []);
await shows(results, "deleted");
assert.equal(await call("EXISTS"), 0);

console.log("Binary names and values");
await redis.set("control\0*", "\ufeffa\r\n\\x41\0");
await open(String.raw`control\x00\x2a`, String.raw`\xef\xbb\xbfa\x0d\x0a\\x41\x00`);
await change("Edit value", []);
assert.equal(await redis.get("control\0*"), "\ufeffa\r\n\\x41\0");
const [binaryName, escapedName, allBytes] = [bytes("name\xff"), String.raw`name\xff`, Buffer.from(range(256))];
await redis.set(binaryName, allBytes);
await redis.set(escapedName, "another key");
await open(escapedName);
await change("Edit value", []);
assert.deepEqual(await redis.getBuffer(binaryName), allBytes);
await change("Edit value", [String.raw`\xfe\\xfe`]);
assert.deepEqual(await redis.getBuffer(binaryName), bytes("\xfe\\xfe"));
await change("Delete key", []);
assert.deepEqual([await redis.get(binaryName), await redis.get(escapedName)], [null, "another key"]);

console.log("Escapes apply only to inputs that are marked as binary");
await call("HSET a 1");
await open(key);
await change("Add field", [escapedName, escapedName]);
await button(view, "Add field").click();
for (const input of await dialog.getByRole("textbox").all()) await input.fill(escapedName);
for (const label of ["Binary field", "Binary value"]) await dialog.getByLabel(label).check();
await check(page, "binary inputs");
await button(dialog, "Save").click();
await shows(view, "3 fields");
assert.deepEqual(await redis.hmgetBuffer(key, escapedName, binaryName), [bytes(escapedName), binaryName]);
assert.equal(await view.getByText("binary", { exact: true }).count(), 2);

console.log("HTML is displayed as text, and a truncated element is read-only");
await redis.hset(HTML, HTML, HTML, "long", HTML + long);
await open("<img*");
assert.equal(await page.getByText(HTML, { exact: true }).count(), 4);
assert(await button(view, "Edit long").isDisabled());
await change(`Edit ${HTML}`, []);
assert.equal(await page.locator("main img, main script").count(), 0);
assert.equal(await page.evaluate(() => globalThis.injected), undefined);
for (const { colorScheme, viewport } of SCREENS.toReversed()) {
  await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
  await page.setViewportSize(viewport);
  await check(page, `a hash, ${colorScheme}`);
}

console.log("The user's ACL applies, and need not allow CLIENT");
await redis.set("public", "value");
await redis.acl("SETUSER", "reader", "on", ">secret", "~public", "+@read", "+ping", "+hello", "+info", "+cluster");
await button(page, "Log out default").click();
await page.getByLabel("User").fill("reader");
await page.getByLabel("Password").fill("secret");
await button(page, "Log in").click();
await open("long", /NOPERM/);
await open("public", "value");
await change("Edit value", ["other"], /NOPERM/);
await change("Edit TTL", ["1"], /NOPERM/);
await change("Delete key", [], /NOPERM/);
assert.equal(await redis.get("public"), "value");

assert.deepEqual(errors, []);
await browser.close();
for (const client of [redis, source, target]) client.disconnect();
console.log("passed");
