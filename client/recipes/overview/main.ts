import { addToSet, Client, increment, removeFromSet } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const users = db.bucket("users", { conflicts: "map" });

console.log("cart", (await users.patch("ada/cart", increment("milk", 2))).text());
await users.patch("ada/photo", [addToSet("tags", "sea"), addToSet("tags", "sun")]);
console.log("photo", (await users.patch("ada/photo", removeFromSet("tags", "sun"))).text());
console.log("profile", (await users.patch("ada/profile", { city: "Berlin" })).text());

console.log("erased", await users.deletePrefix("ada/"));

for await (const setting of db.bucket("config", { conflicts: "map" }).watch("theme")) {
  console.log("color", setting?.json<{ color?: string }>().color ?? "gray");
}
