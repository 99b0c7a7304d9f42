// The dashboard in a browser: `dashboard.js CHROMIUM URL PASSWORD`.
//
// Every page, light on a desk and dark on a phone: it logs in, shows what it is for, scrolls downwards
// only, breaks no rule of accessibility that is serious, and logs no error. Then the test kills a
// leader, which the page has to tell, and in the end that all is well again.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";

import axe from "axe-core";
import { chromium } from "playwright-core";

const PAGES = {
  overview: "Shards and their nodes",
  slots: "Fullest slots",
  history: "Commands per second",
  events: "leads shard",
  commands: "Share of the time",
  keys: "Look at all keys",
  clients: /Last command|Nobody is connected/,
  console: "with the rights of that user",
  configuration: "maxmemory-policy",
};
const SCREENS = [
  { colorScheme: "light", viewport: { width: 1280, height: 800 } },
  { colorScheme: "dark", viewport: { width: 390, height: 800 } },
];
const SERIOUS = ["serious", "critical"];
// So long that only a fault reaches it.
const PATIENCE_MS = 120_000;

const [program, url, password] = process.argv.slice(2);
const browser = await chromium.launch({
  executablePath: program,
  args: [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
  ],
});

async function open(screen) {
  // The rules are checked by a script that the page itself would not load.
  const page = await browser.newPage({ ...screen, bypassCSP: true });
  page.setDefaultTimeout(PATIENCE_MS);
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.message));
  await page.goto(url);
  await page.getByLabel("Password").fill("wrong");
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByText("knows no such user").waitFor();
  await check(page, "login");
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
  return { page, errors };
}

async function check(page, name) {
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => globalThis.axe.run());
  const found = violations.filter(({ impact }) => SERIOUS.includes(impact));
  const told = found.map(({ help, nodes }) => `${help}: ${nodes.map((node) => node.html).join("\n")}`);
  assert.deepEqual(told, [], name);
  const [inner, outer] = await page.evaluate(() => [document.documentElement.scrollWidth, innerWidth]);
  assert(inner <= outer, `${name} is ${inner} wide on a screen of ${outer}`);
}

const pages = [];
for (const screen of SCREENS) {
  const { page, errors } = await open(screen);
  await page.getByRole("main").getByText("All is well").waitFor();
  for (const [name, text] of Object.entries(PAGES)) {
    await page.goto(`${url}#/${name}`);
    await page.getByText(text).first().waitFor();
    // All directives at once would take the rules a minute.
    if (name === "configuration") await page.getByLabel("Find").fill("maxmemory");
    await check(page, name);
  }
  assert.deepEqual(errors, []);
  pages.push(page);
}

const [page, phone] = pages;
await phone.close();
await page.goto(`${url}#/console`);
await page.getByRole("combobox", { name: "Command" }).fill("SET greeting 'good morning'");
await page.keyboard.press("Enter");
await page.getByText("OK", { exact: true }).waitFor();

await page.goto(`${url}#/overview`);
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
console.log("ready");
await lines.next();
await page.getByRole("main").getByText("is unreachable").first().waitFor();
await check(page, "with a node lost");
console.log("told");
await lines.next();
await page.getByRole("main").getByText("All is well").waitFor();
await browser.close();
process.stdin.destroy();
console.log(`${Object.keys(PAGES).length} pages on ${SCREENS.length} screens`);
