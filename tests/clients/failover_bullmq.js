// BullMQ during failovers: `failover_bullmq.js HOST PORT`. See rounds.js for the test protocol.
//
// BullMQ delivers at least once: a worker that loses its connection can lose its lock on a job, which
// then runs again. But a job completes only once, because one script moves it from active to
// completed. This program checks in BullMQ's event stream that every job completed exactly once and
// that none failed. Jobs have explicit IDs, so retrying an add after a lost reply is idempotent.

import assert from "node:assert/strict";

import { Queue, Worker } from "bullmq";

import { connect as connectTo, Progress, rounds } from "./rounds.js";
import { finish, until, retry } from "./helpers.js";

const JOBS_PER_ROUND = 200;
const NAME = "work";
const prefix = "{failover:bullmq}";
// Large enough that no event is trimmed before it is counted.
const streams = { events: { maxLen: 1_000_000 } };

// BullMQ requires unlimited retries for the blocking connections of its workers.
const connect = () => connectTo({ maxRetriesPerRequest: null });

const client = connect();
const queue = new Queue(NAME, { connection: connect(), prefix, streams });
queue.on("error", (error) => console.error(`${error}`));

const done = new Progress();
const failedOnce = new Set();
async function run(job) {
  // Every tenth job fails at first.
  if (job.data.number % 10 === 0 && !failedOnce.has(job.id)) {
    failedOnce.add(job.id);
    throw new Error("the first attempt fails");
  }
  done.add();
  return job.data.number;
}

for (let count = 0; count < 2; count += 1) {
  const worker = new Worker(NAME, run, {
    connection: connect(),
    prefix,
    concurrency: 10,
    // Reassign stalled jobs quickly, and allow them to stall in every failover.
    lockDuration: 3_000,
    stalledInterval: 1_000,
    maxStalledCount: 1_000,
  });
  worker.on("error", (error) => console.error(`${error}`));
}

let jobs = 0;
function add() {
  const number = jobs;
  jobs += 1;
  const opts = {
    jobId: `job-${number}`,
    delay: number % 4 === 0 ? 100 : 0,
    attempts: 1_000,
    backoff: { type: "fixed", delay: 20 },
  };
  return retry(() => queue.add("job", { number }, opts));
}

const pendingAdds = [];
await rounds(async () => {
  const progress = done.waitForMore(20);
  for (let job = 0; job < JOBS_PER_ROUND; job += 1) pendingAdds.push(add());
  await progress;
});
await Promise.all(pendingAdds);
await until("all jobs are completed", async () => {
  return (await retry(() => queue.getCompletedCount())) === jobs;
});

const states = ["waiting", "active", "delayed", "prioritized", "failed"];
const counts = await queue.getJobCounts(...states);
assert.deepEqual(Object.values(counts), [0, 0, 0, 0, 0], JSON.stringify(counts));
const events = await client.xrange(`${prefix}:${NAME}:events`, "-", "+");
const field = (fields, name) => fields[fields.indexOf(name) + 1];
const completed = events
  .filter(([, fields]) => field(fields, "event") === "completed")
  .map(([, fields]) => field(fields, "jobId"));
const expected = Array.from({ length: jobs }, (_, number) => `job-${number}`);
assert.deepEqual(completed.toSorted(), expected.toSorted());
for (const job of await queue.getCompleted(0, -1)) {
  assert.equal(job.returnvalue, job.data.number);
}

finish(`${jobs} jobs completed, each once; ${done.count} runs`);
