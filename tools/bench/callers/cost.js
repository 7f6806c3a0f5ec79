// Makes the calls of the client-cost benchmark. Arguments: ENDPOINTS REDIS_PORT KEYS.

import { createInterface } from "node:readline";
import Redis from "ioredis";
import { Client, increment } from "starling-client";

const db = new Client(process.argv[1]);
const peer = new Redis(Number(process.argv[2]));
const keys = Number(process.argv[3]);

const [sessions, carts, value] = [db.bucket("sessions"), db.bucket("carts"), "x".repeat(200)];
const calls = {
  get: (key) => sessions.get(key),
  put: (key) => sessions.put(key, value),
  edit: (key) => carts.patch(key, increment("milk")),
  "peer-get": (key) => peer.get(key),
  "peer-put": (key) => peer.set(key, value),
};

for await (const line of createInterface(process.stdin)) {
  const [name, callers, seconds] = line.split(" ");
  const [began, cpu] = [performance.now(), process.cpuUsage()];

  let count = 0;
  const repeat = async () => {
    do {
      await calls[name](`k${Math.floor(Math.random() * keys)}`);
      count++;
    } while (performance.now() < began + 1000 * seconds);
  };
  await Promise.all(Array.from({ length: Number(callers) }, repeat));

  const { user, system } = process.cpuUsage(cpu);
  console.log((1000 * count) / (performance.now() - began), (user + system) / count);
}
process.exit();
