// Helpers for the Node.js clients: retries, polling, and a workload that writes until a line
// arrives on stdin and then verifies every acknowledged write.

import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";

const COUNTERS = 64;
// Generous, so that only a real failure reaches it.
const TIMEOUT_MS = 100_000;

// Retries `action` until it succeeds, because commands can fail during a failover.
export async function retry(action) {
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await action();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      console.error(`retrying after ${error}`);
      await pause(20);
    }
  }
}

export async function until(description, condition) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting until ${description}`);
    await pause(5);
  }
}

// Prints the program's last line and exits. Closing the clients does not suffice: an ioredis cluster
// client that is closed while it reconnects can leave a connection open.
export function finish(summary) {
  process.stdout.write(`${summary}\n`, () => process.exit(0));
}

// Works with ioredis and node-redis. Returns the number of acknowledged writes.
export async function writeUntilStopped(client, prefix) {
  let stopping = false;
  process.stdin.once("data", () => (stopping = true));
  const increments = new Array(COUNTERS).fill(0);
  let written = 0;
  console.log("ready");
  for (let lastRound = false; !lastRound; ) {
    lastRound = stopping;
    const round = increments.map(async (_, number) => {
      const key = `${prefix}:during:${written + number}`;
      assert.equal(await retry(() => client.set(key, `${key} is here`)), "OK");
      await retry(() => client.incr(`${prefix}:counter:${number}`));
      increments[number] += 1;
    });
    await Promise.all(round);
    written += COUNTERS;
  }
  for (let number = 0; number < written; number += 1) {
    const key = `${prefix}:during:${number}`;
    assert.equal(await retry(() => client.get(key)), `${key} is here`);
  }
  for (const [number, count] of increments.entries()) {
    const found = Number(await retry(() => client.get(`${prefix}:counter:${number}`)));
    assert(found >= count, `counter ${number}: ${found} of ${count}`);
  }
  process.stdin.destroy();
  return written + increments.reduce((sum, count) => sum + count, 0);
}
