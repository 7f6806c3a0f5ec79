import * as fs from "node:fs";
import { Client, CursorExpiredError, type FeedEvent } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const file = (key: string) => `mirror/${encodeURIComponent(key)}.value`;

function apply(event: FeedEvent): void {
  switch (event.type) {
    case "snapshot_start":
      fs.rmSync("mirror", { recursive: true, force: true });
      return fs.mkdirSync("mirror");
    case "put":
      return fs.writeFileSync(file(event.key), event.value.bytes());
    case "delete":
      return fs.rmSync(file(event.key), { force: true });
    case "checkpoint":
      return fs.writeFileSync("cursor", event.cursor);
  }
}

while (true) {
  try {
    const since = fs.existsSync("cursor") ? fs.readFileSync("cursor", "utf8") : undefined;
    for await (const event of db.bucket("prices", { conflicts: "lww" }).changes({ since })) apply(event);
  } catch (error) {
    if (!(error instanceof CursorExpiredError)) throw error;
    fs.rmSync("cursor", { force: true });
  }
}
