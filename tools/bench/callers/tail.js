// Makes the calls of the tail-latency benchmark. Arguments: ENDPOINTS RATE CALLS KEYS BURST.

import { setTimeout as sleep } from "node:timers/promises";
import { Client, increment } from "starling-client";

const db = new Client(process.argv[1].split(","));
const [rate, count, keys, burst] = process.argv.slice(2).map(Number);
const calls = {
  put: (key) => db.bucket("plain").put(key, "x".repeat(1024)),
  get: (key) => db.bucket("plain").get(key),
  edit: (key) => db.bucket("carts").patch(key, [increment(["milk"], 1)]),
};

async function measure(call, due) {
  const error = await calls[call](`k${Math.floor(Math.random() * keys)}`).then(() => "", String);
  return { call, error, seconds: (performance.now() - due) / 1000 };
}

await calls.get("k0"); // The first call loads modules.
console.log("{}");

const samples = [];
for (let i = 0, start = performance.now(); i < count; i++) {
  const due = start + ((i - (i % burst)) * 1000) / rate;
  while (performance.now() < due) await sleep(Math.max(1, due - performance.now()));
  samples.push(measure(Object.keys(calls)[i % 3], due));
}

console.log(JSON.stringify({ samples: await Promise.all(samples), hedges: db.stats().hedges }));
await db.close();
