// Connection helpers for the Node.js examples. The seed address is the first argument or REDIS_URL
// (`redis://host:port` or `host:port`) and defaults to the cluster of `make run`. The client
// discovers the other nodes.

import { setTimeout as pause } from "node:timers/promises";

import { Cluster } from "ioredis";
import { createCluster } from "redis";

function seedUrl() {
  const seed = process.argv[2] ?? process.env.REDIS_URL ?? "127.0.0.1:7400";
  return new URL(seed.includes("://") ? seed : `redis://${seed}`);
}

// Returns an ioredis cluster client. `redisOptions` apply to each node connection.
export function connectIoredis(redisOptions = {}) {
  const { hostname, port, username, password } = seedUrl();
  const credentials = password ? { username: username || undefined, password } : {};
  return new Cluster([{ host: hostname, port: Number(port || 6379) }], {
    redisOptions: { ...credentials, ...redisOptions },
  });
}

// Returns a connected node-redis cluster client.
export async function connectNodeRedis() {
  const { href, username, password } = seedUrl();
  const credentials = password ? { username: username || undefined, password } : {};
  const client = createCluster({ rootNodes: [{ url: href }], defaults: credentials });
  client.on("error", (error) => console.error(`${error}`));
  await client.connect();
  return client;
}

// Polls `condition` until it is true. Throws after 60 seconds.
export async function until(description, condition) {
  const deadline = Date.now() + 60_000;
  while (!(await condition())) {
    if (Date.now() > deadline) throw new Error(`timed out waiting until ${description}`);
    await pause(5);
  }
}
