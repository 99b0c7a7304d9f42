// Clients with default settings: `frameworks.js NAME plain|sentinel PORT JOB_TIMEOUT`.
// See tests/standalone/frameworks.rs for the protocol.

import { createInterface } from "node:readline/promises";
import { setTimeout as sleep } from "node:timers/promises";

import { Queue, QueueEvents, Worker } from "bullmq";
import { Redis } from "ioredis";
import { createSentinel } from "redis";

const [name, mode, port, jobTimeout] = process.argv.slice(2);
const address = { host: "127.0.0.1", port: Number(port) };
const options = mode === "sentinel" ? { sentinels: [address], name: "mymaster" } : address;

const logErrors = (part) => part.on("error", (error) => console.error(`${error}`));

const client = logErrors(new Redis(options));
const job = (number) => client.hincrby(`runs:${name}`, number, 1);

const starters = {
  ioredis: () => job,
  async "node-redis"() {
    const sentinel = createSentinel({ name: "mymaster", sentinelRootNodes: [address] });
    await logErrors(sentinel).connect();
    return (number) => sentinel.hIncrBy(`runs:${name}`, `${number}`, 1);
  },
  async bullmq() {
    const settings = { connection: options };
    const queue = logErrors(new Queue("jobs", settings));
    const events = logErrors(new QueueEvents("jobs", settings));
    logErrors(new Worker("jobs", ({ data }) => job(data), settings));
    await events.waitUntilReady();
    return async (number) => {
      await (await queue.add("job", number)).waitUntilFinished(events, jobTimeout * 1000);
    };
  },
};

const run = await starters[name]();
let [completed, errors, isStopped] = [0, 0, false];
const submitting = (async () => {
  while (!isStopped) {
    try {
      await run(completed + errors + 1);
      completed += 1;
    } catch (error) {
      errors += 1;
      console.error(`${error}`);
    }
    await sleep(10);
  }
})();

for await (const line of createInterface({ input: process.stdin })) {
  if (line === "stop") break;
  const target = completed + 3;
  while (completed < target) await sleep(10);
  console.log("busy");
}
isStopped = true;
await submitting;
const repeated = (await client.hvals(`runs:${name}`)).filter((runs) => runs > 1).length;
console.log(`${errors} errors, ${repeated} repeated`);
