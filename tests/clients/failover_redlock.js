// Redlock during failovers: `failover_redlock.js HOST PORT`. See rounds.js for the test protocol.
//
// The cluster is Redlock's only lock server. A lock whose release is lost in a failover expires.
// The validity periods that the clients compute, which are shorter than the server's TTL, must never
// overlap. An overlap would mean that an acknowledged lock was lost.

import assert from "node:assert/strict";

import Redlock from "redlock";

import { connect, Progress, rounds } from "./rounds.js";
import { finish, retry } from "./helpers.js";

const WORKERS = 6;
const LOCK_TTL_MS = 1_500;
const LOCK = "{failover:redlock}";

let stopping = false;
let holder = null;
let extended = 0;
const acquisitions = new Progress();

function recordHolder(lock) {
  const now = Date.now();
  const isFree = holder === null || holder.expiration <= now;
  assert(isFree, `a lock was granted while another was valid for ${holder?.expiration - now} ms`);
  holder = lock;
}

async function worker() {
  const client = connect();
  const redlock = new Redlock([client], { retryCount: 10, retryDelay: 5, retryJitter: 5 });
  redlock.on("error", () => {});
  while (!stopping) {
    let lock = await retry(() => redlock.acquire([LOCK], LOCK_TTL_MS));
    // The lock may have expired before the reply arrived.
    if (lock.expiration <= Date.now()) continue;
    recordHolder(lock);
    if (acquisitions.count % 5 === 0) {
      // If the extension fails or its reply is lost, release the original lock.
      const extendedLock = await lock.extend(LOCK_TTL_MS).catch(() => null);
      if (extendedLock !== null) {
        extended += 1;
        if (holder === lock) holder = extendedLock;
        lock = extendedLock;
      }
    }
    if (holder === lock) holder = null;
    acquisitions.add();
    await lock.release().catch((error) => console.error(`release failed, the lock will expire: ${error}`));
  }
  client.disconnect();
}

const client = connect();
await retry(() => client.del(LOCK));
const work = Promise.all(Array.from({ length: WORKERS }, worker));
await Promise.race([work, rounds(() => acquisitions.waitForMore(20))]);
stopping = true;
await work;
finish(`${acquisitions.count} locks, ${extended} of them extended, no overlapping holders`);
