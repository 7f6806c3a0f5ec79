import { Client } from "starling-client";

const orders = new Client(process.env.STARLING_ENDPOINT!).bucket("orders", { conflicts: "lww" });
for (const [i, item] of ["tea", "milk", "jam", "rice", "figs"].entries()) {
  await orders.put(`ada/2026-03-0${i + 1}T09:00:00Z/o${i + 1}`, item);
}

const latest = await orders.page({ prefix: "ada/", limit: 2, reverse: true });
console.log("latest:", ...latest.values.map((order) => order.text()));

const older = await orders.page({ prefix: "ada/", limit: 2, reverse: true, cursor: latest.next });
console.log("older:", ...older.values.map((order) => order.text()));

const newer = await orders.page({ prefix: "ada/", limit: 2, after: older.values[0].key });
console.log("newer:", ...newer.values.reverse().map((order) => order.text()));

console.log(`erased ${await orders.deletePrefix("ada/")} orders`);
