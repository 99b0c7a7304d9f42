// A queue with a visibility timeout, like RSMQ or Amazon SQS, during failovers:
// `failover_queue.js HOST PORT`. See rounds.js for the test protocol.
//
// A sorted set holds the time at which each message becomes visible, and a hash holds its body and
// receive count. Receiving hides a message; it reappears unless it is deleted. No message may be
// lost, and none may be received while hidden, which would mean that an acknowledged write was lost.

import assert from "node:assert/strict";

import { connect, Progress, rounds } from "./rounds.js";
import { finish, until, retry } from "./helpers.js";

const PRODUCERS = 4;
const CONSUMERS = 4;
const VISIBILITY_TIMEOUT_MS = 400;
const VISIBLE_AT = "{failover:queue}:messages";
const QUEUE = "{failover:queue}:Q";
const DONE = "{failover:queue}:done";

const scripts = {
  // Idempotent, so that it can be retried after a lost reply.
  sendMessage: `
    local time = redis.call('TIME')
    local now = time[1] * 1000 + math.floor(time[2] / 1000)
    if redis.call('HSETNX', KEYS[2], ARGV[1], ARGV[2]) == 1 then
      redis.call('ZADD', KEYS[1], now, ARGV[1])
      redis.call('HINCRBY', KEYS[2], 'totalsent', 1)
    end
  `,
  receiveMessage: `
    local time = redis.call('TIME')
    local now = time[1] * 1000 + math.floor(time[2] / 1000)
    local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', now, 'LIMIT', 0, 1)
    local id = due[1]
    if not id then return {} end
    redis.call('ZADD', KEYS[1], now + ARGV[1], id)
    redis.call('HINCRBY', KEYS[2], 'totalrecv', 1)
    redis.call('HINCRBY', KEYS[2], id .. ':rc', 1)
    return {id, redis.call('HGET', KEYS[2], id), now}
  `,
  // Keeps the message body, so that a late retry of the send is still deduplicated.
  deleteMessage: `
    redis.call('HDEL', KEYS[2], ARGV[1] .. ':rc')
    return redis.call('ZREM', KEYS[1], ARGV[1])
  `,
};

function connectWithScripts() {
  const client = connect();
  for (const [name, lua] of Object.entries(scripts)) {
    client.defineCommand(name, { numberOfKeys: 2, lua });
  }
  return client;
}

let stopping = false;
let finished = false;
let sent = 0;
let received = 0;
const done = new Progress();
const deliveryTimes = new Map();

async function producer() {
  const client = connectWithScripts();
  while (!stopping) {
    const number = sent;
    sent += 1;
    await retry(() => client.sendMessage(VISIBLE_AT, QUEUE, `m${number}`, `${number}`));
    // Limit the backlog, so that consumers are working on recent messages during a failover.
    await until("consumers keep up", () => sent - done.count < 200);
  }
  client.disconnect();
}

// Two deliveries of a message must be at least the visibility timeout apart, by the server's clock.
function checkDelivery(id, now) {
  const earlier = deliveryTimes.get(id) ?? [];
  deliveryTimes.set(id, [...earlier, now]);
  for (const other of earlier) {
    const gapMs = Math.abs(now - other);
    assert(gapMs >= VISIBILITY_TIMEOUT_MS, `${id} was received twice within ${gapMs} ms`);
  }
}

async function consumer() {
  const client = connectWithScripts();
  while (!finished) {
    const receive = () => client.receiveMessage(VISIBLE_AT, QUEUE, VISIBILITY_TIMEOUT_MS);
    const [id, text, now] = await retry(receive);
    if (id === undefined) continue;
    assert.equal(id, `m${text}`);
    checkDelivery(id, now);
    received += 1;
    if ((await retry(() => client.sadd(DONE, text))) === 1) done.add();
    await retry(() => client.deleteMessage(VISIBLE_AT, QUEUE, id));
  }
  client.disconnect();
}

const client = connect();
await retry(() => client.del(VISIBLE_AT, QUEUE, DONE));
const producers = Promise.all(Array.from({ length: PRODUCERS }, producer));
const consumers = Promise.all(Array.from({ length: CONSUMERS }, consumer));
await Promise.race([producers, consumers, rounds(() => done.waitForMore(50))]);
stopping = true;
await producers;
await Promise.race([
  consumers,
  until("the queue is empty", async () => (await retry(() => client.zcard(VISIBLE_AT))) === 0),
]);
finished = true;
await consumers;
const numbers = await retry(() => client.smembers(DONE));
const expected = Array.from({ length: sent }, (_, number) => `${number}`);
assert.deepEqual(numbers.toSorted(), expected.toSorted());
assert.equal(Number(await retry(() => client.hget(QUEUE, "totalsent"))), sent);
finish(`${sent} messages, none lost; received ${received} times, never while hidden`);
