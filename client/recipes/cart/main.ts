import { Client, increment, removeField, StarlingError } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const carts = db.bucket("carts", { conflicts: "map" });
const checkout = db.bucket("carts", { conflicts: "map", sloppy: false });

await carts.patch("ada", [increment("milk", 2), increment("tea")]);
await carts.patch("ada", removeField("tea"));

// The lock makes a second checkout wait, and then find that these items have left the cart.
await db.bucket("locks", { conflicts: "linearizable" }).lock("checkout/ada", async () => {
  const order = await checkout.get("ada");
  if (!order) throw new Error("the cart is empty");
  console.log("ordered", order.text());

  // Another device adds milk while the order is being placed.
  await carts.patch("ada", increment("milk"));

  try {
    await checkout.delete("ada", { context: order.context });
  } catch (error) {
    if (!(error instanceof StarlingError) || error.status !== 412 || error.maybeApplied) throw error;
    const items = Object.entries(order.json<Record<string, number>>());
    const subtract = items.map(([item, count]) => increment(item, -count));
    await checkout.patch("ada", subtract);
  }
});

const left = await carts.get("ada");
console.log("left", left?.text() ?? "{}");
