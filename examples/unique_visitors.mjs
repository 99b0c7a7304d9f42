// Unique visitors: approximate daily and weekly counts in 12 KiB per day.
//
// A HyperLogLog estimates cardinality with a standard error of 0.81% without storing the elements.
// PFCOUNT over several days counts a returning visitor once.
//
// Run: make run   (in another terminal)
//      node examples/unique_visitors.mjs [host:port]

import assert from "node:assert/strict";

import { connectIoredis } from "./connect.mjs";

const client = connectIoredis();
// The hash tag puts all keys of one site in one slot.
const day = (number) => `example:visitors:{site}:day:${number}`;
const week = "example:visitors:{site}:week";

// Records three visits on day `number` for each visitor from `first` up to, but excluding, `last`.
async function recordVisits(number, first, last) {
  for (let round = 0; round < 3; round += 1) {
    for (let visitor = first; visitor < last; visitor += 500) {
      const batch = Array.from({ length: 500 }, (_, index) => `visitor ${visitor + index}`);
      await client.pfadd(day(number), ...batch);
    }
  }
}

function assertClose(estimate, exact) {
  assert(Math.abs(estimate - exact) <= exact * 0.03, `${estimate} instead of about ${exact}`);
}

await client.del(day(1), day(2), day(3), week);
await recordVisits(1, 0, 10_000);
await recordVisits(2, 5_000, 15_000);
await recordVisits(3, 0, 2_000);

assertClose(await client.pfcount(day(1)), 10_000);
assertClose(await client.pfcount(day(3)), 2_000);
assertClose(await client.pfcount(day(1), day(2)), 15_000);
await client.pfmerge(week, day(1), day(2), day(3));
const estimate = await client.pfcount(week);
assertClose(estimate, 15_000);
assert.equal(await client.pfadd(day(1), "visitor 0"), 0, "a known visitor must not change the estimate");
assert((await client.strlen(day(1))) <= 12_304);

await client.quit();
console.log(`unique visitors: about ${estimate} of 15000 different visitors were counted in a week`);
