// Browser test of the key browser. See `dashboard_data_support.js` for the arguments.
//
// Every change that is made in the browser is verified through the standalone port.

import assert from "node:assert/strict";

import { check } from "./browser.js";
import { HTML, button, bytes, checkScreens, finish, intercept, logInAs } from "./dashboard_data_support.js";
import { open as openDashboard, range, redis, region, shows, stopDuringScan, url } from "./dashboard_data_support.js";

const EXPIRES_AT = 4_000_000_000;

await redis.select(2);
for (const tag of range(200)) await redis.mset(range(100).flatMap((index) => [`{${tag}}:${index}`, ""]));
// These two are on different shards.
for (const name of ["needle:{a}", "needle:{b}"]) await redis.sadd(name, "member");
await redis.mset("cart[42]", "exact", "cart4", "glob");
await redis.select(1);
await redis.set("colocated", "in one slot");
await redis.select(0);

const page = await openDashboard("keys");
const [results, view] = ["Search results", "Selected key"].map((name) => region(page, name));
const dialog = page.getByRole("dialog");
const names = () => results.locator(".name").allTextContents();
const loaded = (parent) => parent.getByText("Loading…").first().waitFor({ state: "detached" });

async function search(pattern, status) {
  await page.getByLabel("Pattern").fill(pattern);
  await button(page, "Search").click();
  await view.getByText("Select a key").waitFor();
  if (status) await shows(results, status);
}

async function open(pattern, text = /^(Never expires|Expires in)/) {
  await search(pattern, "1 key found");
  await results.getByRole("link").click();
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
    await loaded(parent);
    if (parent === results) await shows(results, /keys found/);
    texts.push(...(await parent.locator(selector).allTextContents()));
    if (await button(parent, "Next").isDisabled()) return texts;
    await button(parent, "Next").click();
  }
}

console.log("The first page needs no full scan, and a search finds each match once");
await shows(results, "0 keys found");
await page.getByLabel("Database").selectOption({ label: "Database 2 (20,004 keys)" });
await shows(results, /keys found so far/);
const firstPage = await names();
assert.equal(firstPage.length, 50);
await button(results, "Next").click();
await shows(results, "Page 2");
await button(results, "Previous").click();
await shows(results, "Page 1");
assert.deepEqual(await names(), firstPage);
await search("{1??}:7", /keys found/);
assert.deepEqual((await readPages(results, ".name")).sort(), (await redis.duplicate({ db: 2 }).keys("{1??}:7")).sort());
await page.getByLabel("Pattern").fill("");
await page.getByLabel("Type").selectOption("set");
await shows(results, "2 keys found");

console.log("The search and the selection are in the URL");
await results.getByRole("link", { name: "needle:{a}" }).click();
await results.getByRole("link", { name: "needle:{b}" }).click();
await page.goBack();
await page.reload();
await view.getByRole("heading", { name: "needle:{a}" }).waitFor();
await shows(results, "2 keys found");
assert.equal(await page.getByLabel("Type").inputValue(), "set");
await page.goto(`${url}#/keys?db=1&pattern=other&key=colocated`);
await shows(view, "in one slot");
await shows(results, "0 keys found");
await page.goto(`${url}#/keys?db=2&pattern=other&key=absent`);
await shows(view, "This key does not exist in database 2.");

console.log("An exact name is found before the scan, and a stopped or failed search says so");
await stopDuringScan(page, results, async () => {
  await search("cart[42]");
  await shows(results, "cart[42]");
});
await shows(results, "Incomplete: the search was stopped.");
await shows(results, /found so far$/);
let restore = await intercept(page, "SCAN", (route) => route.abort());
await button(results, "Continue").click();
await shows(results, /^Incomplete: the search has failed/);
await search("none*", "The search has failed");
await search("cart4", "1 key found");
await search("cart[42]", "1 key found so far");
await restore();
await button(results, "Continue").click();
await shows(results, "2 keys found");
assert.deepEqual(await names(), ["cart[42]", "cart4"]);
await page.getByLabel("Database").selectOption("0");

console.log("Hash fields can be searched");
await redis.hset("wide", [...range(3000).flatMap((index) => [`f${index}`, index]), "f[12]", "exact"]);
await open("wide");
for (const [pattern, expected] of [["f[12]", ["f[12]", "f1", "f2"]], ["f299?", range(10).map((index) => `f299${index}`)], ["g", []]]) {
  await view.getByLabel("Find fields").fill(pattern);
  await button(view, "Find").click();
  await loaded(view);
  assert.deepEqual(await view.locator("td:first-child .text").allTextContents(), expected);
}
await shows(view, "No matching fields.");

console.log("Every data type is paged");
const elements = range(160).map((index) => `e${index}`);
// Long elements rule out the compact encodings, which are scanned in one step.
await redis.hset("hash", elements.flatMap((element) => [element, "v".repeat(100)]));
await redis.rpush("list", elements);
await redis.sadd("set", elements);
await redis.zadd("zset", elements.flatMap((element, score) => [score, element]));
await Promise.all(elements.map((element) => redis.xadd("stream", "*", "f", element)));
for (const [name, column] of Object.entries({ hash: 1, list: 2, set: 1, zset: 1, stream: 2 })) {
  await open(name);
  assert.deepEqual((await readPages(view, `td:nth-child(${column}) .text`)).sort(), elements.toSorted(), name);
}
await view.getByLabel("Rows per page").selectOption("10");
await shows(view, "Page 1");
await loaded(view);
assert.equal(await view.locator("tbody tr").count(), 10);
await redis.xtrim("stream", "MAXLEN", 1);
await button(view, "Reload").click();
await shows(view, "1 entry");
const long = range(30_000).join(" ");
await redis.set("long", long);
await open("long");
await shows(view, "Values over 64.0 KiB are read-only.");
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
  await button(view, action).waitFor();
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

console.log("A change to an expired key fails");
for (const action of ["Edit TTL", "Edit value"]) {
  await call(`SET a EXAT ${EXPIRES_AT}`);
  await open(key);
  await button(view, action).waitFor();
  await call("EXPIREAT 1");
  await change(action, [""], /no longer exists/);
}

console.log("A change with an unknown outcome cannot be retried, and reloads the key");
for (const fail of [
  (route) => route.abort(),
  (route) => route.fulfill({ status: 504 }),
  (route) => route.fulfill({ json: [{ replies: [{ error: "ERR outcome unknown [OutcomeUnknown]" }] }] }),
]) {
  for (const line of ["DEL", "RPUSH a a a"]) await call(line);
  await open(key, "3 elements");
  restore = await intercept(page, "EVAL", (route) => route.fetch().then(() => fail(route)));
  await button(view, "Delete 0").click();
  await button(dialog, "Yes, delete").click();
  await shows(dialog, /The outcome is unknown/);
  assert(await button(dialog, "Yes, delete").isDisabled());
  await shows(view, "2 elements");
  await restore();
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
await redis.mset("", "no name", '""', "two quotes");
await open('""', "no name");
await open(String.raw`\x22\x22`, "two quotes");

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
await view.locator("summary").click();
await shows(view, "Truncated to 64.0 KiB, and read-only.");
assert.equal(await page.getByText(HTML, { exact: true }).count(), 4);
assert(await button(view, "Edit long").isDisabled());
await change(`Edit ${HTML}`, []);
assert.equal(await page.locator("main img, main script").count(), 0);
assert.equal(await page.evaluate(() => globalThis.injected), undefined);
await checkScreens(page, "a hash");

console.log("A restricted user sees only their own keys, and which permission is missing");
await redis.mset("app:1", "value", "app:2", "value");
await redis.duplicate({ db: 1 }).set("app:3", "value");
await logInAs(page, "reader", "~app:* +@read +select", "keys");
await shows(results, "2 keys found");
assert.deepEqual(await names(), ["app:1", "app:2"]);
await search("long", "0 keys found");
assert.ok(!(await redis.acl("LOG")).some((entry) => entry.includes("key")), "hidden keys are not logged as denials");
await open("app:1", "value");
await change("Edit value", ["other"], /NOPERM.*\+set/);
await change("Edit TTL", ["1"], /NOPERM.*\+expire/);
await change("Delete key", [], /NOPERM.*\+unlink/);
assert.equal(await redis.get("app:1"), "value");
await page.goto(`${url}#/keys?key=long`);
await shows(view, "NOPERM No permissions to access a key");
await page.getByLabel("Database").selectOption("1");
await shows(results, "app:3");
assert.deepEqual(await names(), ["app:3"]);
await redis.acl("SETUSER", "reader", "-pttl");
await search("app:*", "TTL unknown");
await shows(results, /^Incomplete: .*'pttl'/);
await redis.acl("SETUSER", "reader", "-scan");
await search("app:?", "+scan");

await finish();
