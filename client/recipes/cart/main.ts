import { Client, increment, removeField } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const carts = db.bucket("carts");

await carts.patch("ada", [increment("milk", 2), increment("tea")]);
const order = await carts.patch("ada", removeField("tea"));
console.log("ordered", order.text());

// Another device adds milk while the order is being placed.
await carts.patch("ada", increment("milk"));

const items = Object.entries(order.json<Record<string, number>>());
const subtract = items.map(([item, count]) => increment(item, -count));
const left = await carts.patch("ada", subtract);
console.log("left", left.text());
