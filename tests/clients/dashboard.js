// Browser test of the dashboard. Usage: `dashboard.js CHROMIUM URL PASSWORD`.
//
// Opens every page at desktop size (light) and phone size (dark). Each must show its content, fit the
// screen width, have no serious accessibility violation and log no error. The calling test then kills a
// leader: the overview must report the failure, and later the recovery.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";

import axe from "axe-core";
import { chromium } from "playwright-core";

const EXPECTED_TEXT_BY_PAGE = {
  overview: "Shards and nodes",
  slots: "Largest slots",
  history: "Commands per second",
  events: "was elected leader of shard",
  commands: "Share of total time",
  keys: "Scan all keys",
  clients: /Last command|No clients connected/,
  console: "with the permissions of that user",
  configuration: "maxmemory-policy",
};
const SCREENS = [
  { colorScheme: "light", viewport: { width: 1280, height: 800 } },
  { colorScheme: "dark", viewport: { width: 390, height: 800 } },
];
const SERIOUS = ["serious", "critical"];
// Generous, so that only a real failure reaches it.
const TIMEOUT_MS = 120_000;

const [chromiumPath, url, password] = process.argv.slice(2);
const browser = await chromium.launch({
  executablePath: chromiumPath,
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
  // The page's content security policy would block the injected axe script.
  const page = await browser.newPage({ ...screen, bypassCSP: true });
  page.setDefaultTimeout(TIMEOUT_MS);
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.message));
  await page.goto(url);
  await page.getByLabel("Password").fill("wrong");
  await page.getByRole("button", { name: "Log in" }).click();
  await page.getByText("Invalid user name or password").waitFor();
  await check(page, "login");
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
  return { page, errors };
}

async function check(page, name) {
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => globalThis.axe.run());
  const serious = violations.filter(({ impact }) => SERIOUS.includes(impact));
  const messages = serious.map(({ help, nodes }) => `${help}: ${nodes.map((node) => node.html).join("\n")}`);
  assert.deepEqual(messages, [], name);
  const [contentWidth, screenWidth] = await page.evaluate(() => [document.documentElement.scrollWidth, innerWidth]);
  assert(contentWidth <= screenWidth, `${name} is ${contentWidth} wide on a screen of ${screenWidth}`);
}

const pages = [];
for (const screen of SCREENS) {
  const { page, errors } = await open(screen);
  await page.getByRole("main").getByRole("heading", { name: "Healthy", exact: true }).waitFor();
  for (const [name, text] of Object.entries(EXPECTED_TEXT_BY_PAGE)) {
    await page.goto(`${url}#/${name}`);
    await page.getByText(text).first().waitFor();
    // Checking the unfiltered list would take axe a minute.
    if (name === "configuration") await page.getByLabel("Search").fill("maxmemory");
    await check(page, name);
  }
  assert.deepEqual(errors, []);
  pages.push(page);
}

const [page, phone] = pages;
await phone.close();
await page.goto(`${url}#/console`);
const replies = page.getByRole("log").locator("pre");
for (const [line, expected, confirmation] of [
  ["SET greeting 'good morning'", /^OK$/],
  ["SELECT 1", /^OK$/],
  ["SELECT 99", /out of range/],
  ["GET greeting", /nil/],
  ["MULTI", /^OK$/],
  ["INCR counter", /^QUEUED$/],
  ["DISCARD", /^OK$/],
  ["MULTI", /^OK$/],
  ["INCR counter", /^QUEUED$/],
  ["EXEC", /\(integer\) 1$/],
  ["WATCH counter", /needs a persistent connection/],
  ["FLUSHDB", null, "No"],
  ["DBSIZE", /1$/],
  ["FLUSHDB", /^OK$/, "Yes, run"],
  ["DBSIZE", /0$/],
  ["SELECT 0", /^OK$/],
  ["GET greeting", /good morning/],
]) {
  const reply = replies.nth(await replies.count());
  await page.getByRole("combobox", { name: "Command" }).fill(line);
  await page.keyboard.press("Enter");
  if (confirmation) await page.getByRole("dialog").getByRole("button", { name: confirmation }).click();
  if (expected) assert.match(await reply.textContent(), expected, line);
}

await page.goto(`${url}#/overview`);
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
console.log("ready");
await lines.next();
await page.getByRole("main").getByText("is unreachable").first().waitFor();
await check(page, "with an unreachable node");
console.log("failure shown");
await lines.next();
await page.getByRole("main").getByRole("heading", { name: "Healthy", exact: true }).waitFor();
await browser.close();
process.stdin.destroy();
console.log(`${Object.keys(EXPECTED_TEXT_BY_PAGE).length} pages on ${SCREENS.length} screens`);
