// Reliable queue on lists: BLMOVE ensures that a worker crash loses no job.
//
// A worker moves a job from the queue to its own processing list and removes it when it is done.
// Each worker refreshes a heartbeat key with a TTL. If that key expires, its jobs are requeued.
// Delivery is at least once, so jobs must be idempotent.
//
// Run: make run   (in another terminal)
//      node examples/list_queue.mjs [host:port]

import assert from "node:assert/strict";

import { connectIoredis, until } from "./connect.mjs";

const JOBS = 200;
const ALIVE_MS = 60_000;
// The hash tag puts all keys of the queue in one slot.
const QUEUE = "example:queue:{mail}";
const WORKERS = `${QUEUE}:workers`;
const DONE = `${QUEUE}:done`;
const STOP = "stop";
const own = (worker) => `${QUEUE}:of:${worker}`;
const alive = (worker) => `${QUEUE}:alive:${worker}`;

const client = connectIoredis();

async function heartbeat(worker) {
  await client.sadd(WORKERS, worker);
  await client.set(alive(worker), "1", "PX", ALIVE_MS);
}

// Simulates a crash after `crashAfter` jobs, leaving one job in the processing list.
async function work(worker, crashAfter = Infinity) {
  // A blocking command needs a dedicated connection.
  const connection = connectIoredis();
  for (let taken = 1; ; taken += 1) {
    await heartbeat(worker);
    const job = await connection.blmove(QUEUE, own(worker), "LEFT", "RIGHT", 2);
    if (job !== null) {
      if (taken > crashAfter) break;
      if (job !== STOP) await client.sadd(DONE, job);
      await client.lrem(own(worker), 1, job);
      if (job === STOP) break;
    }
  }
  connection.disconnect();
}

// Requeues the jobs of workers whose heartbeat has expired.
async function rescue() {
  let rescued = 0;
  for (const worker of await client.smembers(WORKERS)) {
    if (await client.exists(alive(worker))) continue;
    while ((await client.lmove(own(worker), QUEUE, "RIGHT", "LEFT")) !== null) rescued += 1;
    await client.srem(WORKERS, worker);
  }
  return rescued;
}

const workers = ["w1", "w2", "w3"];
await client.del(QUEUE, WORKERS, DONE, ...workers.flatMap((it) => [own(it), alive(it)]));

// This worker blocks on the empty queue first, and crashes after five jobs.
const gone = work("w1", 5);
for (let job = 0; job < JOBS; job += 1) {
  await client.rpush(QUEUE, `mail ${job}`);
}
await gone;
assert.equal(await client.llen(own("w1")), 1);
assert.equal(await rescue(), 0, "the heartbeat has not expired yet");
// Simulate the expiration of its heartbeat.
await client.del(alive("w1"));
assert.equal(await rescue(), 1);

const others = [work("w2"), work("w3")];
await until("all is done", async () => (await client.scard(DONE)) === JOBS);
await client.rpush(QUEUE, STOP, STOP);
await Promise.all(others);
for (const list of [QUEUE, ...workers.map(own)]) assert.equal(await client.llen(list), 0);

await client.quit();
console.log(`list queue: ${JOBS} jobs done, one of them rescued from a worker that was gone`);
