// Pub/sub during failovers: `failover_chat.js HOST PORT`. See rounds.js for the test protocol. The
// test kills the leaders of the shard that owns `{failover:chat}`.
//
// Between nodes that stay up, every message must arrive, in order per publisher. Nodes that are
// killed and restarted may lose messages, as in Redis, but must not reorder or duplicate them.

import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";

import { Redis } from "ioredis";

import { connect, Progress, rounds } from "./rounds.js";
import { finish, until, retry } from "./helpers.js";

const ROOM = "failover:room";
const WARMUP_MESSAGE = "warmup 0";

const field = (fields, name) => fields[fields.indexOf(name) + 1];

// Returns one node of each unaffected shard, and all nodes of the shard whose leaders are killed.
async function classifyNodes(client) {
  const shards = await client.cluster("SHARDS");
  const slot = await client.cluster("KEYSLOT", "{failover:chat}");
  const ownsSlot = (shard) => {
    const bounds = field(shard, "slots");
    return bounds.some((from, index) => index % 2 === 0 && from <= slot && slot <= bounds[index + 1]);
  };
  const addresses = (shard) =>
    field(shard, "nodes").map((node) => ({ host: field(node, "ip"), port: field(node, "port") }));
  const stable = shards.filter((shard) => !ownsSlot(shard)).map((shard) => addresses(shard)[0]);
  const killed = shards.filter(ownsSlot).flatMap(addresses);
  assert.deepEqual([stable.length, killed.length], [2, 3]);
  return { stable, killed };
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
async function subscribe(node) {
  const client = connectTo(node);
  const received = new Map();
  client.on("message", (_, message) => {
    const [publisher, number] = message.split(" ");
    if (!received.has(publisher)) received.set(publisher, []);
    received.get(publisher).push(Number(number));
  });
  await retry(() => client.subscribe(ROOM));
  return received;
}

let stopping = false;
const published = new Progress();

// Publishes until the test stops, and returns the number of acknowledged messages.
async function publishLoop(client, name, ignoreErrors) {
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
const { stable, killed } = await retry(() => classifyNodes(cluster));
const [received, receivedOnKilled] = await Promise.all([
  Promise.all(stable.map(subscribe)),
  Promise.all(killed.map(subscribe)),
]);
const publishers = stable.map(connectTo);
const killedPublishers = killed.map(connectTo);
// Wait until the subscriptions have propagated to all nodes.
await until("the subscriptions have propagated", async () => {
  for (const publisher of [...publishers, ...killedPublishers]) await publisher.publish(ROOM, WARMUP_MESSAGE);
  return received.every((byPublisher) => byPublisher.get("warmup")?.length >= 5);
});

const publishing = Promise.all([
  ...publishers.map((client, index) => publishLoop(client, `stable${index}`, false)),
  ...killedPublishers.map((client, index) => publishLoop(client, `killed${index}`, true)),
]);
await Promise.race([publishing, rounds(() => published.waitForMore(100))]);
stopping = true;
const counts = (await publishing).slice(0, publishers.length);
const isComplete = (byPublisher) => counts.every((count, index) => byPublisher.get(`stable${index}`)?.length >= count);
await until("all messages have arrived", () => received.every(isComplete));
clients.forEach((client) => client.disconnect());
cluster.disconnect();

for (const byPublisher of received) {
  counts.forEach((count, index) => {
    const all = Array.from({ length: count }, (_, number) => number);
    assert.deepEqual(byPublisher.get(`stable${index}`), all);
  });
}
let bestEffortCount = 0;
for (const byPublisher of [...received, ...receivedOnKilled]) {
  byPublisher.delete("warmup");
  for (const [publisher, numbers] of byPublisher) {
    const isAscending = numbers.every((number, index) => index === 0 || numbers[index - 1] < number);
    assert(isAscending, `messages of ${publisher} arrived out of order`);
    if (publisher.startsWith("killed") || receivedOnKilled.includes(byPublisher)) bestEffortCount += numbers.length;
  }
}
const total = counts.reduce((sum, count) => sum + count, 0);
finish(`${total} messages, all received in order by ${received.length} subscribers; ${bestEffortCount} more in order via killed nodes`);
