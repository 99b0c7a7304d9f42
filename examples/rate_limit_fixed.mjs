// Fixed-window rate limiter: at most LIMIT requests per user in each minute.
//
// Each user and window has a counter with a TTL. INCR and EXPIRE run in one transaction, so every
// counter expires. This is the cheapest limiter, but unlike a sliding window it allows up to twice
// the limit around a window boundary.
//
// Run: make run   (in another terminal)
//      node examples/rate_limit_fixed.mjs [host:port]

import assert from "node:assert/strict";

import { connectNodeRedis } from "./connect.mjs";

const LIMIT = 10;
const WINDOW_SECONDS = 60;

const client = await connectNodeRedis();

function counter(user, now) {
  return `example:fixed:{${user}}:${Math.floor(now / 1000 / WINDOW_SECONDS)}`;
}

async function allow(user, now = Date.now()) {
  const key = counter(user, now);
  const [count] = await client.multi().incr(key).expire(key, WINDOW_SECONDS).exec();
  return count <= LIMIT;
}

const now = Date.now();
const later = now + WINDOW_SECONDS * 1000;
for (const user of ["ann", "bob"]) {
  // The user name is the hash tag, so one DEL can cover only one user's counters.
  await client.del([counter(user, now), counter(user, later)]);
}

const requests = Array.from({ length: 100 }, () => allow("ann", now));
const allowed = (await Promise.all(requests)).filter(Boolean).length;
assert.equal(allowed, LIMIT);
assert(await allow("bob", now), "limits must be per user");
assert(await allow("ann", later), "the next window must start at zero");
const ttl = await client.ttl(counter("ann", now));
assert(ttl > 0 && ttl <= WINDOW_SECONDS, `unexpected counter TTL: ${ttl} s`);

await client.close();
console.log(`fixed window: ${allowed} of 100 concurrent requests were allowed, then the window reset`);
