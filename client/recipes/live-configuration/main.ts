import { Client } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const defaults = { page_size: 20 };

for await (const value of db.bucket("config", { conflicts: "map" }).watch("shop")) {
  const config = { ...defaults, ...value?.json<Partial<typeof defaults>>() };
  console.log("page size", config.page_size);
}
