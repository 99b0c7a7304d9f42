// Measures BullMQ for `make bench`: `bullmq_throughput.js HOST PORT JOBS`.
//
// Queues JOBS jobs, then runs a worker until it has completed a fixed number of them. Prints the
// jobs added per second and the jobs completed per second.

import { Queue, Worker } from "bullmq";

const JOBS_PER_REQUEST = 1000;
const JOBS_TO_COMPLETE = 20_000;

const [host, port, jobs] = process.argv.slice(2);
const connection = { host, port: Number(port), maxRetriesPerRequest: null };
const options = { connection, prefix: "{bench}" };

// Returns `count` divided by the seconds that `action` takes.
async function rate(count, action) {
  const start = performance.now();
  await action();
  return Math.round((count * 1000) / (performance.now() - start));
}

const queue = new Queue("work", options);
const added = await rate(Number(jobs), async () => {
  for (let first = 0; first < Number(jobs); first += JOBS_PER_REQUEST) {
    const job = (_, offset) => ({ name: "job", data: { number: first + offset } });
    await queue.addBulk(Array.from({ length: JOBS_PER_REQUEST }, job));
  }
});

const worker = new Worker("work", async () => {}, { ...options, concurrency: 50, removeOnComplete: { count: 100 } });
const completed = await rate(JOBS_TO_COMPLETE, () => {
  let remaining = JOBS_TO_COMPLETE;
  return new Promise((resolve, reject) => {
    worker.on("error", reject);
    worker.on("completed", () => --remaining === 0 && resolve());
  });
});

console.log(added, completed);
await Promise.all([worker.close(), queue.close()]);
