// Browser test of the page of search indexes. See `dashboard_data_support.js` for the arguments.

import assert from "node:assert/strict";

import { HTML, button, checkScreens, finish, intercept, logInAs } from "./dashboard_data_support.js";
import { open, range, redis, region, shows } from "./dashboard_data_support.js";

const INDEXES_PER_PAGE = 10;

const call = (line, ...rest) => redis.call(...line.split(" "), ...rest);

await call(
  "FT.CREATE bikes PREFIX 1 bike: SCHEMA title TEXT price NUMERIC SORTABLE" +
    " embedding VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
);
await call("FT.ALIASADD shop bikes");
for (const price of range(25)) {
  const title = price === 7 ? `Vélo ${HTML}` : "Touring bicycle";
  await redis.hset(`bike:${price}`, { title, price, embedding: Buffer.from(Float32Array.of(price, 1).buffer) });
}
await redis.hset("bike:broken", "price", "free");
await redis.select(1);
// The same name in another database, and a name that is not UTF-8.
await call("FT.CREATE bikes ON JSON PREFIX 1 order: SCHEMA $.state AS state TAG");
await call("JSON.SET order:1 $", `{"state":"paid"}`);
await call("FT.CREATE", Buffer.from("raw\xff", "latin1"), "SCHEMA", "a", "TAG");
for (const number of range(30)) await call(`FT.CREATE tenant:${number} PREFIX 1 t${number}: SCHEMA a TAG`);

const page = await open("indexes");
const [list, view] = ["Indexes", "Selected index"].map((name) => region(page, name));
const link = (parent, name) => parent.getByRole("link", { name, exact: true });
const row = (parent, name) => parent.getByRole("row", { name });

async function query(text, status) {
  await view.getByLabel("Query").fill(text);
  await button(view, "Search").click();
  await shows(view, status);
}

await row(list, /^bikes 0 HASH bike:\* Ready 25 1 [\d.]+ KiB$/).waitFor();
await row(list, /^raw\\xff 1 HASH \* Ready 0 0/).waitFor();
// The number of indexes must not determine the load on the cluster.
const poll = await page.waitForRequest((request) => request.postData()?.includes("tenant:0"));
const polled = poll.postDataJSON().commands.filter(([command]) => command === "FT.INFO");
assert(polled.length <= INDEXES_PER_PAGE, polled.join());
for (const _ of range(3)) await button(list, "Next").click();
await row(list, /^tenant:9 1 HASH t9:\* Ready/).waitFor();
assert(await button(list, "Next").isDisabled());

await page.getByLabel("Filter").fill("shop");
await link(list, "bikes").click();
await row(view, /^price price NUMERIC SORTABLE.* 1$/).waitFor();
await row(view, /^embedding embedding VECTOR ALGORITHM HNSW .*DIM 2/).waitFor();
await shows(view, "Not indexed: 1 key, such as bike:broken. Invalid numeric value: 'free'");

await shows(view, "25 documents found");
const keys = new Set();
for (const number of [1, 2, 3]) {
  if (number > 1) await button(view, "Next").click();
  await shows(view, `Page ${number}`);
  await shows(view, "25 documents found");
  for (const key of await region(page, "Results").locator("td:first-child").allTextContents()) keys.add(key);
}
assert.deepEqual(keys, new Set(range(25).map((price) => `bike:${price}`)));
await query("@price:[1", /^Syntax error/);
await query("bicycles @price<3", "3 documents found");
await query("vélo", "1 document found");
await shows(view, `title Vélo ${HTML}`);
await shows(view, "embedding binary, 8 B");
assert.equal(await page.evaluate(() => globalThis.injected), undefined);
await checkScreens(page, "indexes");

console.log("A result is a link to its key, and Back returns to the query");
await link(view, "bike:7").click();
await shows(region(page, "Selected key"), "3 fields");
await page.goBack();
await shows(view, "1 document found");
assert.equal(await view.getByLabel("Query").inputValue(), "vélo");

console.log("Statistics that cannot be loaded are unknown");
const restore = await intercept(page, "FT.INFO", (route) => route.abort());
await row(list, /^bikes 0 HASH bike:\* Unknown$/).waitFor();
await shows(view, /^Not updated since/);
await restore();

console.log("A dropped index disappears");
await page.getByLabel("Filter").fill("order:");
await link(row(list, /^bikes 1 JSON/), "bikes").click();
await shows(view, `$ {"state":"paid"}`);
await call("FT.DROPINDEX bikes");
await shows(list, "No matching indexes.");
await view.waitFor({ state: "detached" });

console.log("A restricted user sees only their own indexes, and which permission is missing");
await logInAs(page, "shop", "~bike:* +@read +select", "indexes");
await shows(list, "+ft._definitions");
await redis.acl("SETUSER", "shop", "+ft._definitions", "+ft.info", "-ft.search");
await page.reload();
await row(list, /^bikes 0 HASH bike:\* Ready 25/).waitFor();
assert.equal(await list.locator("tbody tr").count(), 1);
await link(list, "bikes").click();
await shows(view, "+ft.search");

await finish();
