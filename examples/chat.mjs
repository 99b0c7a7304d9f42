// Pub/sub chat: rooms whose members may be connected to any node, and announcements to everyone.
//
// Rooms are sharded channels (SPUBLISH), so a message stays within the shard that owns the channel.
// Announcements use an ordinary channel (PUBLISH) and reach the whole cluster. Delivery is at most
// once: a disconnected member misses messages. Use a stream if that is not acceptable.
//
// Run: make run   (in another terminal)
//      node examples/chat.mjs [host:port]

import assert from "node:assert/strict";

import { connectNodeRedis, until } from "./connect.mjs";

const MESSAGES = 50;
const room = (name) => `example:chat:room:${name}`;
const ANNOUNCEMENTS = "example:chat:announcements";

class Member {
  constructor(name) {
    this.name = name;
    this.received = [];
  }

  async join(rooms) {
    this.client = await connectNodeRedis();
    await this.client.subscribe(ANNOUNCEMENTS, (text) => this.received.push(`! ${text}`));
    for (const name of rooms) {
      await this.client.sSubscribe(room(name), (text) => this.received.push(`${name}: ${text}`));
    }
  }

  send(name, text) {
    return this.client.sPublish(room(name), `<${this.name}> ${text}`);
  }

  receivedIn(name) {
    return this.received.filter((line) => line.startsWith(`${name}: `));
  }
}

const [ann, bob, cy] = [new Member("ann"), new Member("bob"), new Member("cy")];
await ann.join(["garden", "kitchen"]);
await bob.join(["garden"]);
await cy.join(["kitchen"]);

for (let number = 0; number < MESSAGES; number += 1) {
  await ann.send("garden", `message ${number}`);
}
await cy.send("kitchen", "is it warm in the garden?");
await bob.client.publish(ANNOUNCEMENTS, "we close at ten");

// Members receive the messages of their rooms in order, and all receive the announcement.
const garden = Array.from({ length: MESSAGES }, (_, index) => `garden: <ann> message ${index}`);
const question = "kitchen: <cy> is it warm in the garden?";
const counts = [
  [ann, MESSAGES + 2],
  [bob, MESSAGES + 1],
  [cy, 2],
];
for (const [member, count] of counts) {
  await until(`${member.name} has received all messages`, () => member.received.length >= count);
  assert(member.received.includes("! we close at ten"));
}
assert.deepEqual(bob.receivedIn("garden"), garden);
assert.deepEqual(ann.receivedIn("garden"), garden);
assert.deepEqual(ann.receivedIn("kitchen"), [question]);
assert.deepEqual(cy.receivedIn("kitchen"), [question]);

// A member that has unsubscribed receives no more messages.
await bob.client.sUnsubscribe(room("garden"));
await ann.send("garden", "hello?");
await until("ann has received it", () => ann.received.length === MESSAGES + 3);
assert.equal(bob.received.length, MESSAGES + 1);

await Promise.all([ann, bob, cy].map((member) => member.client.close()));
console.log(`chat: ${MESSAGES} messages arrived in order in their room, announcements in all`);
