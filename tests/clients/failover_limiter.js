// A sliding-window rate limiter during failovers: `failover_limiter.js HOST PORT`.
// See rounds.js for the test protocol.
//
// The script returns the server time at which it admitted a request. No window may contain more
// than LIMIT of these times. Losing an acknowledged admission would let an extra request through.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { setTimeout as pause } from "node:timers/promises";

import { connect, Progress, rounds } from "./rounds.js";
import { finish, retry } from "./helpers.js";

const CALLERS = 20;
const LIMIT = 10;
const WINDOW_MS = 200;
const KEY = "{failover:limiter}";

const script = {
  numberOfKeys: 1,
  lua: `
    local time = redis.call('TIME')
    local now = time[1] * 1000 + math.floor(time[2] / 1000)
    redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now - ARGV[2])
    if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[1]) then return -1 end
    redis.call('ZADD', KEYS[1], now, ARGV[3])
    redis.call('PEXPIRE', KEYS[1], ARGV[2])
    return now
  `,
};

let stopping = false;
const admissions = [];
let rejected = 0;
const admitted = new Progress();

async function caller() {
  const client = connect();
  client.defineCommand("allow", script);
  while (!stopping) {
    const time = await retry(() => client.allow(KEY, LIMIT, WINDOW_MS, randomUUID()));
    if (time === -1) {
      rejected += 1;
      await pause(1);
    } else {
      admissions.push(time);
      admitted.add();
    }
  }
  client.disconnect();
}

const callers = Promise.all(Array.from({ length: CALLERS }, caller));
await Promise.race([callers, rounds(() => admitted.waitForMore(20))]);
stopping = true;
await callers;
admissions.sort((a, b) => a - b);
for (let index = LIMIT; index < admissions.length; index += 1) {
  const spanMs = admissions[index] - admissions[index - LIMIT];
  assert(spanMs >= WINDOW_MS, `${LIMIT + 1} requests in ${spanMs} ms`);
}
assert(rejected > 0, "the limit was never reached");
finish(`${admissions.length} requests admitted, ${rejected} rejected, limit never exceeded`);
