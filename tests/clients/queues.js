// BullMQ: `queues.js PORT BACKLOG`.
// See tests/standalone/frameworks/queues.rs for the protocol.

import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

import { finish } from "./helpers.js";

const BATCH = 1000;
const DAY_MS = 86_400_000;

const [port, backlog] = process.argv.slice(2).map(Number);
const connection = { host: "127.0.0.1", port };
const client = new Redis(connection);
const queue = new Queue("jobs", { connection });

async function job({ data }) {
  const credit = await client.decr("credit");
  console.log(`${data.number} ${credit}`);
  if (credit < 0) await sleep(100);
}

for (let first = 0; first < backlog; first += BATCH) {
  const describe = (_, offset) => ({ name: "job", data: { number: first + offset } });
  await queue.addBulk(Array.from({ length: BATCH }, describe));
}

const worker = new Worker("jobs", job, { connection, concurrency: 4, lockDuration: DAY_MS });
worker.on("error", (error) => console.log(`${error}`));
worker.on("failed", (_, error) => console.log(`${error}`));
await once(process.stdin, "data");
await worker.close();

const counts = await queue.getJobCounts("waiting", "completed");
const waiting = [];
for (let first = 0; first < counts.waiting; first += BATCH) {
  const jobs = await queue.getWaiting(first, first + BATCH - 1);
  waiting.push(...jobs.map(({ data }) => data.number));
}
const unfinished = backlog - counts.waiting - counts.completed;
finish(unfinished ? `${unfinished} jobs are unfinished` : `waiting ${waiting.join(" ")}`);
