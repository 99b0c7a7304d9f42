// node-redis cluster client over TLS: `tls_node_redis.js HOST PORT CA CERTIFICATE KEY`.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { createCluster } from "redis";

const [host, port, ...files] = process.argv.slice(2);
const [ca, cert, key] = files.map((path) => readFileSync(path));
const client = createCluster({
  rootNodes: [{ url: `rediss://${host}:${port}` }],
  defaults: { socket: { tls: true, ca, cert, key } },
});
await client.connect();

const numbers = [...Array(100).keys()];
await Promise.all(numbers.map((number) => client.set(`tls:nr:${number}`, `${number}`)));
const found = await Promise.all(numbers.map((number) => client.get(`tls:nr:${number}`)));
assert.deepEqual(found, numbers.map(String));
console.log(found.length, "keys");
await client.close();
