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
const HEARTBEAT_TTL_MS = 60_000;
// The hash tag puts all keys of the queue in one slot.
const QUEUE = "example:queue:{mail}";
const WORKERS = `${QUEUE}:workers`;
const DONE = `${QUEUE}:done`;
const STOP = "stop";
const processingList = (worker) => `${QUEUE}:of:${worker}`;
const heartbeatKey = (worker) => `${QUEUE}:alive:${worker}`;

const client = connectIoredis();

async function heartbeat(worker) {
  await client.sadd(WORKERS, worker);
  await client.set(heartbeatKey(worker), "1", "PX", HEARTBEAT_TTL_MS);
}

// Simulates a crash after `crashAfter` jobs, leaving one job in the processing list.
async function work(worker, crashAfter = Infinity) {
  // A blocking command needs a dedicated connection.
  const connection = connectIoredis();
  for (let received = 1; ; received += 1) {
    await heartbeat(worker);
    const job = await connection.blmove(QUEUE, processingList(worker), "LEFT", "RIGHT", 2);
    if (job !== null) {
      if (received > crashAfter) break;
      if (job !== STOP) await client.sadd(DONE, job);
      await client.lrem(processingList(worker), 1, job);
      if (job === STOP) break;
    }
  }
  connection.disconnect();
}

// Requeues the jobs of workers whose heartbeat has expired.
async function requeueAbandoned() {
  let requeued = 0;
  for (const worker of await client.smembers(WORKERS)) {
    if (await client.exists(heartbeatKey(worker))) continue;
    while ((await client.lmove(processingList(worker), QUEUE, "RIGHT", "LEFT")) !== null) requeued += 1;
    await client.srem(WORKERS, worker);
  }
  return requeued;
}

const workers = ["w1", "w2", "w3"];
await client.del(QUEUE, WORKERS, DONE, ...workers.flatMap((worker) => [processingList(worker), heartbeatKey(worker)]));

// This worker blocks on the empty queue first, and crashes after five jobs.
const crashingWorker = work("w1", 5);
for (let job = 0; job < JOBS; job += 1) {
  await client.rpush(QUEUE, `mail ${job}`);
}
await crashingWorker;
assert.equal(await client.llen(processingList("w1")), 1);
assert.equal(await requeueAbandoned(), 0, "the heartbeat has not expired yet");
// Simulate the expiration of its heartbeat.
await client.del(heartbeatKey("w1"));
assert.equal(await requeueAbandoned(), 1);

const others = [work("w2"), work("w3")];
await until("all jobs are done", async () => (await client.scard(DONE)) === JOBS);
await client.rpush(QUEUE, STOP, STOP);
await Promise.all(others);
for (const list of [QUEUE, ...workers.map(processingList)]) assert.equal(await client.llen(list), 0);

await client.quit();
console.log(`list queue: ${JOBS} jobs done, one of them requeued after a worker crash`);
