import { Client } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const user = "42";

await db.bucket("carts", { conflicts: "map" }).delete(user);
const count = await db.bucket("users", { conflicts: "map" }).deletePrefix(`${user}/`);
console.log(`erased the cart and ${count} other keys`);
