// Browser test of the console. See `dashboard_data_support.js` for the arguments. Needs `redis-cli` on the path.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";

import { HTML, button, checkScreens, finish, logInAs, open, port, redis, shows } from "./dashboard_data_support.js";

const LINES = [
  "MSET a 1 b 2 c 3",
  "MGET a b c absent",
  "DBSIZE",
  String.raw`SET e "caf\xc3\xa9"`,
  "GET e",
  String.raw`SET "raw\xff" 'it\'s \n'`,
  String.raw`GET "raw\xff"`,
  `ECHO '${HTML}'`,
  'SET refused "unbalanced',
  'SET refused "a"b',
  "EXISTS refused",
  "RPUSH list 1 2 3 4 5 6 7 8 9 10",
  "LRANGE list 0 -1",
  "LRANGE absent 0 -1",
  "HSET hash field value",
  "HGETALL hash",
  "ZADD zset 1.5 member",
  "ZRANGE zset 0 -1 WITHSCORES",
  "INCR list",
  "SELECT 1",
  "SET a 1",
  "SELECT 99",
  "WATCH a",
  "MULTI",
  "INCR a",
  "MGET a b",
  "EXEC",
  "MULTI",
  "INCR a",
  "DISCARD",
  "GET a",
];

const page = await open("console");
const input = page.getByRole("combobox", { name: "Command" });
const outputs = page.getByRole("log").locator("pre");
const dialog = page.getByRole("dialog");
const showsPrompt = (prompt) => shows(page.locator("form"), prompt);
const colocated = redis.duplicate({ db: 1 });

/** Returns the output of `line`. */
async function run(line, confirmation) {
  const output = outputs.nth(await outputs.count());
  await input.fill(line);
  await input.press("Enter");
  if (confirmation) await button(dialog, confirmation).click();
  return confirmation === "No" ? null : output.textContent();
}

console.log("The output is that of redis-cli");
const expected = execFileSync("redis-cli", ["--no-raw", "-p", port], { input: `${LINES.join("\n")}\n`, encoding: "utf8" });
await redis.flushall();
let actual = "";
for (const line of LINES) actual += `${await run(line)}\n`;
// redis-cli also prints the duration of a slow command.
assert.equal(actual, expected.replace(/^\(\d+\.\d+s\)\n/gm, ""));
assert.deepEqual(await redis.mget("e", "refused"), ["café", null]);
assert.equal(await page.evaluate(() => globalThis.injected), undefined);
await checkScreens(page, "console");

console.log("A reload keeps the database and the transaction");
await run("MULTI");
await page.reload();
await showsPrompt("db1 (TX)");
await run("INCR a");
assert.equal(await run("EXEC"), "1) (integer) 3");
await showsPrompt("db1");

console.log("Completion and history");
await input.fill("hgetd");
await page.getByRole("option", { name: /^HGETDEL/ }).waitFor();
await input.press("Tab");
assert.equal(await input.inputValue(), "HGETDEL ");
await shows(page, /^HGETDEL key FIELDS/);
await input.fill("dbs");
await page.getByRole("option", { name: /^DBSIZE/ }).click();
await button(page, "Run").click();
await shows(page.getByRole("log"), "(integer) 1");
for (const key of ["ArrowUp", "ArrowUp", "ArrowUp", "ArrowDown"]) await input.press(key);
assert.equal(await input.inputValue(), "EXEC");

console.log("Destructive commands ask first");
await colocated.call("FT.CREATE", "index", "PREFIX", 1, "doc:", "SCHEMA", "a", "TAG");
await colocated.hset("doc:1", "a", "b");
for (const [line, key] of [["FT.DROPINDEX index DD", "doc:1"], ["flushdb", "a"]]) {
  await run(line, "No");
  assert.equal(await input.inputValue(), line);
  assert.equal(await colocated.exists(key), 1);
  assert.equal(await run(line, "Yes, run"), "OK");
  assert.equal(await colocated.exists(key), 0);
}
await run("SELECT 0");

console.log("A selected node answers on its cluster port");
const target = page.getByLabel("Target");
await target.selectOption({ index: 2 });
await shows(page, /cluster port of/);
assert.equal(await run("CLUSTER MYID"), `"${await target.inputValue()}"`);
assert.match(await run("MGET a b c"), /CROSSSLOT/);
await target.selectOption({ label: "Whole cluster" });
await page.getByText("cluster port of").waitFor({ state: "detached" });

console.log("A line without a response may have been executed");
await page.route("**/api/console", (route) => route.abort(), { times: 1 });
await input.fill("INCR a");
await input.press("Enter");
await shows(page, /^The command may have been executed/);

console.log("The next user gets an empty console, without the open transaction");
for (const line of ["SELECT 1", "MULTI", "SET app:password hunter2"]) await run(line);
await logInAs(page, "app", "~app:* +@read +@transaction +select", "console");
await showsPrompt("db0");
await input.press("ArrowUp");
assert.equal(await input.inputValue(), "");
assert(!(await page.content()).includes("hunter2"));
assert.equal(await run("EXEC"), "(error) ERR EXEC without MULTI");
assert.equal(await colocated.exists("app:password"), 0);
assert.match(await run("GET e"), /NOPERM/);
assert.equal(await run("GET app:1"), "(nil)");

await finish();
