// A script-based lock during failovers: `failover_lock.js HOST PORT`. See rounds.js for the test
// protocol.
//
// The lock's TTL outlasts the test, so two concurrent holders would mean that an acknowledged lock
// was lost or was released by the wrong client. Acquiring is idempotent per token, so it can be
// retried after a lost reply.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { setTimeout as pause } from "node:timers/promises";

import { connect, Progress, rounds } from "./rounds.js";
import { finish, retry } from "./helpers.js";

const WORKERS = 8;
const LOCK_TTL_MS = 3_600_000;
const LOCK = "{failover:lock}";
const COUNTER = "{failover:lock}:counter";

const scripts = {
  acquire: {
    numberOfKeys: 1,
    lua: `
      local holder = redis.call('GET', KEYS[1])
      if holder == ARGV[1] then return 1 end
      if holder then return 0 end
      redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
      return 1
    `,
  },
  release: {
    numberOfKeys: 1,
    lua: `
      if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end
      return 0
    `,
  },
};

let holder = null;
let stopping = false;
const acquisitions = new Progress();

async function worker() {
  const client = connect();
  for (const [name, script] of Object.entries(scripts)) client.defineCommand(name, script);
  while (!stopping) {
    const token = randomUUID();
    while ((await retry(() => client.acquire(LOCK, token, LOCK_TTL_MS))) !== 1) await pause(2);
    assert.equal(holder, null, `${token} acquired the lock while ${holder} held it`);
    holder = token;
    // A non-atomic increment, which loses updates without mutual exclusion.
    const count = Number(await retry(() => client.get(COUNTER)));
    await retry(() => client.set(COUNTER, count + 1));
    assert.equal(holder, token, `${holder} acquired the lock while ${token} held it`);
    holder = null;
    acquisitions.add();
    // A retry after a lost reply returns 0, which is also a success.
    await retry(() => client.release(LOCK, token));
  }
  client.disconnect();
}

const client = connect();
await retry(() => client.del(LOCK, COUNTER));
const workers = Array.from({ length: WORKERS }, worker);
const work = Promise.all(workers);
await Promise.race([work, rounds(() => acquisitions.waitForMore(20))]);
stopping = true;
await work;
assert.equal(Number(await retry(() => client.get(COUNTER))), acquisitions.count);
assert.equal(await retry(() => client.exists(LOCK)), 0);
finish(`${acquisitions.count} acquisitions, no overlapping holders`);
