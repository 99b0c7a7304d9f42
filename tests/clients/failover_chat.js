// Pub/sub during failovers: `failover_chat.js HOST PORT`. See rounds.js for the test protocol. The
// test kills the leaders of the shard that owns `{failover:chat}`.
//
// Between nodes that stay up, every message must arrive, in order per publisher. Nodes that are
// killed and restarted may lose messages, as in Redis, but must not reorder or duplicate them.

import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";

import { Redis } from "ioredis";

import { connect, Progress, rounds } from "./rounds.js";
import { until, retry } from "./until_told.js";

const ROOM = "failover:room";
const OPENING = "opening 0";

const field = (fields, name) => fields[fields.indexOf(name) + 1];

// Returns one node of each unaffected shard, and all nodes of the shard whose leaders are killed.
async function classifyNodes(client) {
  const shards = await client.cluster("SHARDS");
  const slot = await client.cluster("KEYSLOT", "{failover:chat}");
  const has = (shard) => {
    const bounds = field(shard, "slots");
    return bounds.some((from, at) => at % 2 === 0 && from <= slot && slot <= bounds[at + 1]);
  };
  const addresses = (shard) =>
    field(shard, "nodes").map((node) => ({ host: field(node, "ip"), port: field(node, "port") }));
  const living = shards.filter((shard) => !has(shard)).map((shard) => addresses(shard)[0]);
  const dying = shards.filter(has).flatMap(addresses);
  assert.deepEqual([living.length, dying.length], [2, 3]);
  return { living, dying };
}

const clients = [];
function connectTo(node) {
  // A resent PUBLISH would be delivered twice.
  const options = { autoResendUnfulfilledCommands: false, maxRetriesPerRequest: 0 };
  const client = new Redis({ ...node, ...options, retryStrategy: () => 20 });
  client.on("error", (error) => console.error(`${error}`));
  clients.push(client);
  return client;
}

// Subscribes on `node`. Returns a map from publisher to sequence numbers in order of arrival.
async function listen(node) {
  const client = connectTo(node);
  const received = new Map();
  client.on("message", (_, message) => {
    const [writer, number] = message.split(" ");
    if (!received.has(writer)) received.set(writer, []);
    received.get(writer).push(Number(number));
  });
  await retry(() => client.subscribe(ROOM));
  return received;
}

let stopping = false;
const published = new Progress();

// Publishes until the test stops, and returns the number of acknowledged messages.
async function write(client, name, ignoreErrors) {
  let acknowledged = 0;
  for (let number = 0; !stopping; number += 1) {
    try {
      await client.publish(ROOM, `${name} ${number}`);
      acknowledged += 1;
      published.add();
    } catch (error) {
      if (!ignoreErrors) throw error;
    }
    await pause(2);
  }
  return acknowledged;
}

const cluster = connect();
const { living, dying } = await retry(() => classifyNodes(cluster));
const [received, receivedOnKilled] = await Promise.all([
  Promise.all(living.map(listen)),
  Promise.all(dying.map(listen)),
]);
const writers = living.map(connectTo);
const dyingWriters = dying.map(connectTo);
// Wait until the subscriptions have propagated to all nodes.
await until("every node knows of the listeners", async () => {
  for (const writer of [...writers, ...dyingWriters]) await writer.publish(ROOM, OPENING);
  return received.every((byPublisher) => byPublisher.get("opening")?.length >= 5);
});

const writing = Promise.all([
  ...writers.map((client, at) => write(client, `living${at}`, false)),
  ...dyingWriters.map((client, at) => write(client, `dying${at}`, true)),
]);
await Promise.race([writing, rounds(() => published.more(100))]);
stopping = true;
const counts = (await writing).slice(0, writers.length);
const isComplete = (byPublisher) => counts.every((count, at) => byPublisher.get(`living${at}`)?.length >= count);
await until("everything is heard", () => received.every(isComplete));
clients.forEach((client) => client.disconnect());
cluster.disconnect();

for (const byPublisher of received) {
  counts.forEach((count, at) => {
    const all = Array.from({ length: count }, (_, number) => number);
    assert.deepEqual(byPublisher.get(`living${at}`), all);
  });
}
let besides = 0;
for (const byPublisher of [...received, ...receivedOnKilled]) {
  byPublisher.delete("opening");
  for (const [writer, numbers] of byPublisher) {
    const isAscending = numbers.every((number, at) => at === 0 || numbers[at - 1] < number);
    assert(isAscending, `${writer} is heard out of order`);
    if (writer.startsWith("dying") || receivedOnKilled.includes(byPublisher)) besides += numbers.length;
  }
}
const total = counts.reduce((sum, count) => sum + count, 0);
console.log(`${total} messages, all heard and in order by ${received.length} listeners; ${besides} in order besides`);
