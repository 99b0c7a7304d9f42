// Browser test of the page of change feeds. See `dashboard_data_support.js` for the arguments.

import assert from "node:assert/strict";

import { HTML, checkScreens, finish, logInAs, open, range, redis, region, shows } from "./dashboard_data_support.js";

const call = (line, ...rest) => redis.call(...line.split(" "), ...rest);

await call("FEED.CREATE orders changes:orders PREFIX order: VALUES");
await call("XGROUP CREATE changes:orders", HTML, "0");
await call("FEED.CREATE views changes:views PREFIX view: VALUES MAXBYTES 65536 WHENFULL DROP");
for (const number of range(5)) await redis.set(`order:${number}`, "paid");
for (const number of range(40)) await redis.set(`view:${number}`, "x".repeat(4000));

const page = await open("feeds");
const list = region(page, "Feeds");
const row = (name) => list.getByRole("row", { name });

console.log("Each feed shows its groups and its usage");
await row(/^orders order:\* in database 0 .* changes:orders <img .*: 5 unread, 0 pending .* of 64(\.0)? MiB 0 0$/).waitFor();
await row(/^views .* None, so the stream is not trimmed .* Full: drops records 0 [1-9]\d*$/).waitFor();
await checkScreens(page, "feeds");

console.log("The stream is a link");
await list.getByRole("link", { name: "changes:orders" }).click();
await page.getByText("order:4").first().waitFor();

console.log("A restricted user sees only the feeds whose streams they may read");
await logInAs(page, "mailer", "~changes:orders +@read +select", "feeds");
await row(/^orders .* 5 unread/).waitFor();
assert.equal(await list.locator("tbody tr").count(), 1);
await redis.acl("SETUSER", "mailer", "-feed.list");
await page.reload();
await shows(list, "+feed.list");

await finish();
