// Browser test of JSON documents in the key browser. See `dashboard_data_support.js` for the arguments.

import assert from "node:assert/strict";

import { HTML, button, checkScreens, finish, open, range, redis, region, shows } from "./dashboard_data_support.js";

/** Member names, and how the tree displays them. */
const NAMES = [
  [`a"b'c`, `a"b'c`],
  ["back\\n", "back\\\\n"],
  ["line\nbreak", "line\\x0abreak"],
  ["$..*[0]", "$..*[0]"],
  ["", '""'],
  ["grün", "grün"],
  [HTML, HTML],
];
const LARGE_INTEGER = "9007199254740993";

// Some page of this string ends within a character.
const long = "€".repeat(50_000);
const members = NAMES.map(([name], index) => [name, { inner: `value ${index}` }]);
const document = { odd: Object.fromEntries(members), items: range(100_000), long, huge: `${"x".repeat(5 << 20)}end` };
await redis.call("JSON.SET", "document", "$", JSON.stringify(document));
await redis.call("JSON.SET", "document", "$.id", LARGE_INTEGER);

const page = await open("keys?key=document");
const view = region(page, "Selected key");
const dialog = page.getByRole("dialog");
const node = (name) => button(view, name).locator("xpath=ancestor::li[1]");

async function goToPath(path) {
  await view.getByLabel("Path").fill(path);
  await button(view, "Go").click();
}

async function edit(editButton, text) {
  await editButton.click();
  await dialog.getByRole("textbox").fill(text);
  await button(dialog, "Save").click();
}

console.log("Any member name can be expanded and edited");
await shows(view, LARGE_INTEGER);
await button(view, "odd").click();
for (const [index, [, label]] of NAMES.entries()) {
  await button(view, label).click();
  await shows(node(label), `"value ${index}"`);
  await edit(button(node(label), /\.inner$/), String(index));
  await shows(node(label), String(index));
}
const [odd] = JSON.parse(await redis.call("JSON.GET", "document", "$.odd"));
assert.deepEqual(odd, Object.fromEntries(NAMES.map(([name], inner) => [name, { inner }])));
assert.equal(await page.evaluate(() => globalThis.injected), undefined);
await checkScreens(page, "a document");
await button(view, "odd").click();

console.log("An array is loaded in pages");
await shows(node("items"), /^100,000 elements/);
await button(view, "items").click();
await button(node("items"), "Next").click();
await button(view, "Edit $.items[99]").waitFor();
assert.deepEqual(await node("items").locator(".text").allTextContents(), range(50).map((index) => String(50 + index)));
await button(view, "items").click();

console.log("A long string is loaded in pages");
await button(view, "long").click();
let text = "";
for (const number of [1, 2, 3]) {
  if (number > 1) await button(node("long"), "Next").click();
  await shows(node("long"), `Page ${number}`);
  text += await node("long").locator("pre").textContent();
}
assert(text === JSON.stringify(long));
await button(view, "long").click();
await button(view, "huge").click();
assert((await node("huge").locator("pre").textContent()).startsWith(`"${"x".repeat(65_535)}`));

console.log("A path selects one value, which is not overwritten if it has changed");
await goToPath("$.items[0:2]");
await shows(view, "The path must select one value, but it has 2 matches.");
await goToPath("$.absent");
await shows(view, "The document has no value at this path.");
await goToPath("$.items[99999]");
await shows(view, "99999");
await redis.call("JSON.SET", "document", "$.items[99999]", "true");
await edit(button(view, "Edit $.items[99999]"), "false");
await shows(dialog, /has changed/);
assert.equal(await redis.call("JSON.GET", "document", "$.items[99999]"), "[true]");

await finish();
