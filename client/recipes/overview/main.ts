import { addToSet, Client, increment, removeFromSet } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const users = db.bucket("users");

const cart = await users.patch("ada/cart", increment("milk", 2));
await users.patch("ada/photo", [addToSet("tags", "sea"), addToSet("tags", "sun")]);
const photo = await users.patch("ada/photo", removeFromSet("tags", "sun"));
const profile = await users.patch("ada/profile", { city: "Berlin" });
console.log(cart.text(), photo.text(), profile.text());

console.log("erased", await users.deletePrefix("ada/"));

for await (const setting of db.bucket("config").watch("theme")) {
  if (setting) console.log(setting.text());
}
