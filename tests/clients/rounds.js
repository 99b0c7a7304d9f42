// Line protocol between a failover program and the Rust test. The program prints "ready". For each
// "round" on stdin, it waits until its workload has made progress and prints "busy"; the test then
// kills a leader. After "stop", the program verifies its results and prints a summary.

import { createInterface } from "node:readline/promises";

import { Cluster } from "ioredis";

// ioredis resubscribes after a reconnect. If the connection breaks again meanwhile, it raises an
// unhandled rejection and then retries.
process.on("unhandledRejection", (error) => {
  if (error.message !== "Connection is closed.") throw error;
});

export function connect(redisOptions = {}) {
  const [host, port] = process.argv.slice(2);
  const client = new Cluster([{ host, port: Number(port) }], { redisOptions });
  client.on("error", (error) => console.error(`${error}`));
  return client;
}

// Runs the protocol and awaits `waitForProgress(round)` in each round.
export async function rounds(waitForProgress) {
  console.log("ready");
  let round = 0;
  for await (const line of createInterface({ input: process.stdin })) {
    if (line === "stop") break;
    await waitForProgress(round);
    round += 1;
    console.log("busy");
  }
  process.stdin.destroy();
}

// Counts completed operations. `waitForMore(n)` resolves after n further ones.
export class Progress {
  count = 0;
  waiting = [];

  add() {
    this.count += 1;
    this.waiting = this.waiting.filter(({ count, resolve }) => {
      if (this.count >= count) resolve();
      return this.count < count;
    });
  }

  waitForMore(number) {
    const count = this.count + number;
    return new Promise((resolve) => this.waiting.push({ count, resolve }));
  }
}
