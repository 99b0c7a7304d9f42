// Session store: one hash per session with an idle timeout, and "log out everywhere".
//
// The user name is the hash tag of every key, so a user's sessions share a slot and can be updated
// together. The session ID, which would be the cookie value, starts with the user name.
//
// Run: make run   (in another terminal)
//      node examples/session_store.mjs [host:port]

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";

import { connectNodeRedis, until } from "./connect.mjs";

const IDLE_TIMEOUT_MS = 30 * 60 * 1000;

const client = await connectNodeRedis();

const userKey = (user) => `example:sessions:{${user}}`;
const userOf = (session) => session.split(".")[0];
const sessionKey = (session) => `${userKey(userOf(session))}:${session}`;

// Adds the TTL refresh to a transaction. The user's session set must outlive each of the sessions,
// or logOutEverywhere would miss them.
const refresh = (transaction, session) =>
  transaction
    .pExpire(sessionKey(session), IDLE_TIMEOUT_MS)
    .pExpire(userKey(userOf(session)), IDLE_TIMEOUT_MS);

async function logIn(user, data) {
  const session = `${user}.${randomBytes(16).toString("hex")}`;
  const transaction = client.multi().hSet(sessionKey(session), { user, ...data }).sAdd(userKey(user), session);
  await refresh(transaction, session).exec();
  return session;
}

// Returns the session data and refreshes its TTL, or returns null if it has expired.
async function read(session) {
  const [data] = await refresh(client.multi().hGetAll(sessionKey(session)), session).exec();
  return Object.keys(data).length === 0 ? null : { ...data };
}

// Returns false if the session has expired. A write must not recreate an expired session.
async function write(session, field, value) {
  const key = sessionKey(session);
  const transaction = client.multi().exists(key).hSet(key, field, value);
  const [existed] = await refresh(transaction, session).exec();
  if (existed === 0) await client.del(key);
  return existed === 1;
}

async function logOutEverywhere(user) {
  const sessions = await client.sMembers(userKey(user));
  await client.del([userKey(user), ...sessions.map(sessionKey)]);
  return sessions.length;
}

await logOutEverywhere("ann");
const laptop = await logIn("ann", { device: "laptop" });
const phone = await logIn("ann", { device: "phone" });
assert.deepEqual(await read(laptop), { user: "ann", device: "laptop" });
assert.equal(await write(phone, "theme", "dark"), true);
assert.deepEqual(await read(phone), { user: "ann", device: "phone", theme: "dark" });
assert.equal(await read("ann.guessed"), null);

// Using a session also extends the TTL of the user's session set.
for (const use of [() => read(phone), () => write(phone, "theme", "light")]) {
  await client.pExpire(userKey("ann"), IDLE_TIMEOUT_MS / 2);
  await use();
  assert((await client.pTTL(userKey("ann"))) > IDLE_TIMEOUT_MS / 2, "the session set was not refreshed");
}

const ttl = await client.pTTL(sessionKey(laptop));
assert(ttl > 0 && ttl <= IDLE_TIMEOUT_MS, `unexpected session TTL: ${ttl} ms`);
// Shorten the TTL to simulate an idle session. EXISTS does not refresh it.
await client.pExpire(sessionKey(laptop), 20);
await until("the session has expired", async () => (await client.exists(sessionKey(laptop))) === 0);
assert.equal(await read(laptop), null);
assert.equal(await write(laptop, "theme", "dark"), false);
assert.equal(await client.exists(sessionKey(laptop)), 0);

assert.equal(await logOutEverywhere("ann"), 2);
assert.equal(await read(phone), null);

await client.close();
console.log("session store: sessions are refreshed on use, expire when idle, and can be revoked together");
