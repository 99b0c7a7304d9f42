// Shared by the browser tests of the dashboard's data pages.
//
// Their arguments are `CHROMIUM URL STANDALONE_PORT`. They expect an empty cluster of three shards, in which
// database 1 and the prefix `bull:` are colocated.

import assert from "node:assert/strict";

import { SCREENS, browser, check, openPage } from "./browser.js";
import { button, connect } from "./dashboard_support.js";
import { finish as exit } from "./helpers.js";

export { button, readTable, region } from "./dashboard_support.js";

export const HTML = `<img src=x onerror="globalThis.injected=1"><script>globalThis.injected=1</script>`;

export const [url, port] = process.argv.slice(3);
export const redis = connect(port);

export const range = (length) => Array.from({ length }, (_, index) => index);
export const bytes = (text) => Buffer.from(text, "latin1");
export const shows = (parent, text) => parent.getByText(text, { exact: true }).first().waitFor();

let pageErrors;

/** Opens the dashboard at a path such as `keys?db=1`. */
export async function open(path) {
  const { page, errors } = await openPage(`${url}#/${path}`, SCREENS[0]);
  pageErrors = errors;
  return page;
}

/** Lets `handle` answer the requests that contain `command`. Returns a function that ends this. */
export async function intercept(page, command, handle) {
  const hasCommand = (request) => request.postDataJSON().commands.some(([name]) => name === command);
  await page.route("**/api/run", (route) => (hasCommand(route.request()) ? handle(route) : route.continue()));
  return () => page.unrouteAll({ behavior: "wait" });
}

/** Clicks the Stop button of `parent` while the first `SCAN` of `start` is waiting for its response. */
export async function stopDuringScan(page, parent, start) {
  let release;
  const released = new Promise((resolve) => (release = resolve));
  const restore = await intercept(page, "SCAN", (route) => released.then(() => route.continue()));
  await Promise.all([page.waitForRequest((request) => request.postData()?.includes('["SCAN"')), start()]);
  await button(parent, "Stop").click();
  release();
  await restore();
}

/** Checks the page on each screen, and returns to the first. */
export async function checkScreens(page, name) {
  for (const { colorScheme, viewport } of SCREENS.toReversed()) {
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    await page.setViewportSize(viewport);
    await check(page, `${name}, ${colorScheme}`);
  }
}

/** Creates a user with the ACL `rules`, logs out, logs in as that user, and goes to `path`. */
export async function logInAs(page, user, rules, path) {
  await redis.acl("SETUSER", user, "on", ">secret", ...rules.split(" "));
  await button(page, /^Log out/).click();
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill("secret");
  await button(page, "Log in").click();
  await button(page, `Log out ${user}`).waitFor();
  await page.goto(`${url}#/${path}`);
}

export async function finish() {
  assert.deepEqual(pageErrors, []);
  await browser.close();
  exit("passed");
}
