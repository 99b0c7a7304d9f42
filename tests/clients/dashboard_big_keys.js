// Browser test of the page of big keys. See `dashboard_data_support.js` for the arguments.

import assert from "node:assert/strict";

import { button, bytes, checkScreens, finish, intercept, logInAs } from "./dashboard_data_support.js";
import { open, range, readTable, redis, region, shows, stopDuringScan, url } from "./dashboard_data_support.js";

const filler = (length) => Buffer.alloc(length, "x");
const mebibytes = async (client, key) => `${((await client.memory("USAGE", key)) / 2 ** 20).toFixed(1)} MiB`;
const colocated = redis.duplicate({ db: 1 });

await colocated.set("queue:large", filler(6_000_000));
await redis.set(bytes("raw\xff"), filler(5_000_000));
await redis.set("bull:job", filler(1_100_000), "EX", 864_000);
const appKeys = range(300).map((index) => `app[1]:${index}`);
await redis.mset(appKeys.flatMap((name) => [name, filler(1000)]));
// Together, these names exceed the size of a request.
await redis.mset(range(4).flatMap((index) => [`long:${index}${"n".repeat(400_000)}`, ""]));
// There are more prefixes than the page tracks.
await redis.duplicate({ db: 5 }).mset(range(2500).flatMap((index) => [`${index}:id`, ""]));

const page = await open("big-keys");
const main = page.getByRole("main");
const [keys, prefixes] = ["Top keys", "Memory by prefix"].map((name) => region(page, name));

async function scan(status) {
  await button(main, /^Scan (all keys|again)$/).click();
  await shows(main, status);
}

console.log("Every database is covered, with colocated and binary keys");
await scan("2,807 keys measured");
assert.equal(await main.getByText("Incomplete").count(), 0);
assert.deepEqual((await readTable(keys)).slice(0, 3), [
  ["queue:large", await mebibytes(colocated, "queue:large"), "1", "string", "never"],
  ["raw\\xff", await mebibytes(redis, bytes("raw\xff")), "0", "string", "never"],
  ["bull:job", await mebibytes(redis, "bull:job"), "0", "string", "10 d"],
]);

console.log("The sums by prefix agree with MEMORY USAGE, and include every key");
const totals = await readTable(prefixes);
assert.deepEqual(totals.slice(0, 5).map(([prefix]) => prefix), ["queue:", "No prefix", "long:", "bull:", "app[1]:"]);
const appSizes = await Promise.all(appKeys.map((name) => redis.memory("USAGE", name)));
assert.equal(totals[4][1], `${Math.round(appSizes.reduce((sum, size) => sum + size) / 1024)} KiB`);
assert.equal(totals.at(-1)[0], "Other prefixes");
assert.equal(totals.reduce((sum, row) => sum + Number(row[3].replace(",", "")), 0), 2807);
await shows(main, /too many prefixes/);
await checkScreens(page, "big keys");

console.log("Keys and prefixes are links, and Back returns to the results");
for (const [name, size] of [["queue:large", "6,000,000 bytes"], ["raw\\xff", "5,000,000 bytes"]]) {
  await keys.getByRole("link", { name }).click();
  await shows(region(page, "Selected key"), size);
  await page.goBack();
}
await prefixes.getByRole("link", { name: "app[1]:" }).click();
await shows(region(page, "Search results"), /^app\[1\]:\d+$/);
await page.goBack();

console.log("A stopped or failed scan is partial");
const isLastDatabase = (route) => route.request().postDataJSON().db === 5;
await stopDuringScan(page, main, () => button(main, "Scan again").click());
await shows(main, "Incomplete: the scan was stopped.");
const restore = await intercept(page, "SCAN", (route) => (isLastDatabase(route) ? route.abort() : route.continue()));
await scan(/^Incomplete: the scan has failed/);
await shows(main, "307 keys measured");
await restore();

console.log("A key that cannot be measured is reported, also if its name overflows the reply of SCAN");
await redis.duplicate({ db: 5 }).flushdb();
const overlong = redis.duplicate({ db: 6 });
for (const index of range(9)) await overlong.set(`{a}${index}${"n".repeat(2_000_000)}`, "");
await scan("307 keys measured");
await shows(main, /^Incomplete: 9 keys could not be measured/);
await overlong.flushdb();

console.log("With an LFU policy, keys can be sorted by frequency");
await redis.config("SET", "maxmemory-policy", "allkeys-lfu");
await redis.restore("hot", 0, await redis.dumpBuffer(appKeys[0]), "FREQ", 200);
await scan("308 keys measured");
for (const [column, first] of [[/^Frequency/, "hot"], [/^Size/, "queue:large"]]) {
  await button(keys, column).click();
  assert.equal((await readTable(keys))[0][0], first);
}

console.log("A restricted user sees only their own keys, and which permission is missing");
await logInAs(page, "worker", "~queue:* ~bull:* +@read +select", "big-keys");
await scan("2 keys measured");
assert.deepEqual((await readTable(keys)).map(([name]) => name), ["queue:large", "bull:job"]);
await redis.acl("SETUSER", "worker", "-select");
await scan("1 key measured");
await shows(main, /^Incomplete: databases from 1 on .*'select'/);
await redis.acl("SETUSER", "worker", "-memory");
await scan("+memory|usage");
await page.goto(`${url}#/keys`);
await shows(main, /^The list of databases is incomplete/);

await finish();
