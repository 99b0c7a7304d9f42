// Browser test of a cluster with the standby site `dr`. See `dashboard_data_support.js` for the arguments.

import assert from "node:assert/strict";

import { checkScreens, finish, open, region, shows } from "./dashboard_data_support.js";
import { connect } from "./dashboard_support.js";

const page = await open("");
const row = (name) => region(page, "Sites").getByRole("row", { name });

console.log("The overview lists the sites with their lag");
await row(/^main Primary 1 3 of 3$/).waitFor();
await row(/^dr Standby 1 3 of 3 \d+\.\d\d s$/).waitFor();
await checkScreens(page, "sites");

console.log("A standby cannot be made the leader");
await page.getByRole("button", { name: /Standby in dr/ }).first().click();
const dialog = page.getByRole("dialog");
await shows(dialog, "A, standby");
assert.equal(await dialog.getByRole("button", { name: "Make leader" }).count(), 0);
const [, standbyPort] = (await dialog.textContent()).match(/127\.0\.0\.1:(\d{5})/);
await page.keyboard.press("Escape");

console.log("The page follows a switch");
await connect(standbyPort).call("CLUSTER", "SITE", "SWITCH", "dr");
await row(/^dr Primary/).waitFor();
await row(/^main Standby 1 3 of 3 /).waitFor();

await finish();
