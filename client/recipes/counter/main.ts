import { Client } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const views = db.bucket("views", { conflicts: "counter" });

for (const event of ["view-1", "view-2", "view-1"]) {
  await views.add("home", 1, { idempotencyKey: event });
}
const count = await views.get("home");
console.log(count?.json() ?? 0, "views");
