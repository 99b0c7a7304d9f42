// Sends FUNCTION and SCRIPT commands to all leaders with ioredis, concurrently and sequentially:
// `fan_out.js HOST PORT`. Each round starts and ends with nothing loaded.

import assert from "node:assert/strict";

import { Cluster } from "ioredis";

const ROUNDS = 2;
// Enough keys to cover every shard.
const KEYS = [...Array(24).keys()].map((number) => `fan:${number}`);

const library = (version) => `#!lua name=io
redis.register_function('put', function(keys, args)
  return redis.call('SET', keys[1], args[1] .. ' by ${version}')
end)
redis.register_function{function_name='fetch', callback=function(keys)
  return redis.call('GET', keys[1])
end, flags={'no-writes'}}`;

// Returns the reply or the error message of each leader.
async function concurrently(cluster, ...args) {
  const replies = cluster.nodes("master").map((node) => node.call(...args));
  return (await Promise.allSettled(replies)).map((result) => result.value ?? result.reason.message);
}

async function sequentially(cluster, ...args) {
  const replies = [];
  for (const node of cluster.nodes("master")) {
    replies.push(await node.call(...args).catch((error) => error.message));
  }
  return replies;
}

async function assertCallableOnAllShards(cluster, version) {
  for (const key of KEYS) {
    assert.equal(await cluster.fcall("put", 1, key, key), "OK");
    assert.equal(await cluster.fcall_ro("fetch", 1, key), `${key} by ${version}`);
  }
}

function assertAllMatch(replies, expected) {
  assert.equal(replies.length, 3);
  replies.forEach((reply) => assert.match(String(reply), expected));
}

async function functions(cluster, send) {
  assertAllMatch(await send(cluster, "FUNCTION", "LOAD", library(1)), /^io$/);
  await assertCallableOnAllShards(cluster, 1);
  assertAllMatch(await send(cluster, "FUNCTION", "LOAD", library(1)), /Library 'io' already exists/);
  assertAllMatch(await send(cluster, "FUNCTION", "LOAD", library(2)), /Library 'io' already exists/);
  assertAllMatch(await send(cluster, "FUNCTION", "LOAD", "REPLACE", library(2)), /^io$/);
  await assertCallableOnAllShards(cluster, 2);
  assertAllMatch(await send(cluster, "FUNCTION", "DELETE", "io"), /^OK$/);
  assertAllMatch(await send(cluster, "FUNCTION", "DELETE", "io"), /Library not found/);
  assertAllMatch(await send(cluster, "FUNCTION", "LOAD", library(3)), /^io$/);
  await assertCallableOnAllShards(cluster, 3);
  assertAllMatch(await send(cluster, "FUNCTION", "FLUSH"), /^OK$/);
  assertAllMatch(await send(cluster, "FUNCTION", "FLUSH"), /^OK$/);
  await assert.rejects(cluster.fcall("put", 1, KEYS[0], "x"), /Function not found/);
}

async function scripts(cluster, send) {
  const text = "return redis.call('APPEND', KEYS[1], ARGV[1])";
  const [digest, ...others] = await send(cluster, "SCRIPT", "LOAD", text);
  assertAllMatch([digest, ...others], new RegExp(`^${digest}$`));
  assertAllMatch(await send(cluster, "SCRIPT", "EXISTS", digest), /^1$/);
  for (const key of KEYS) {
    await cluster.del(key);
    assert.equal(await cluster.evalsha(digest, 1, key, "abc"), 3);
  }
  assertAllMatch(await send(cluster, "SCRIPT", "FLUSH"), /^OK$/);
  assertAllMatch(await send(cluster, "SCRIPT", "EXISTS", digest), /^0$/);
  await assert.rejects(cluster.evalsha(digest, 1, KEYS[0], "abc"), /NOSCRIPT/);
  // ioredis loads the script on demand.
  cluster.defineCommand("fanAppend", { numberOfKeys: 1, lua: text });
  for (const key of KEYS) {
    assert.equal(await cluster.fanAppend(key, "abc"), 6);
  }
  await send(cluster, "SCRIPT", "FLUSH");
}

const [host, port] = process.argv.slice(2);
const cluster = new Cluster([{ host, port: Number(port) }]);
await cluster.ping();
await sequentially(cluster, "FUNCTION", "FLUSH");
for (let round = 0; round < ROUNDS; round += 1) {
  for (const send of [concurrently, sequentially]) {
    await functions(cluster, send);
    await scripts(cluster, send);
  }
}
console.log(`${ROUNDS} rounds`);
await cluster.quit();
