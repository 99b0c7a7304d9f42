// ioredis cluster client over TLS: `tls_ioredis.js HOST PORT CA CERTIFICATE KEY`.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

import { Cluster } from "ioredis";

const [host, port, ...files] = process.argv.slice(2);
const [ca, cert, key] = files.map((path) => readFileSync(path));
const client = new Cluster([{ host, port: Number(port) }], {
  redisOptions: { tls: { ca, cert, key } },
});

const numbers = [...Array(100).keys()];
await Promise.all(numbers.map((number) => client.set(`tls:io:${number}`, number)));
const found = await Promise.all(numbers.map((number) => client.get(`tls:io:${number}`)));
assert.deepEqual(found, numbers.map(String));
console.log(found.length, "keys");
await client.quit();
