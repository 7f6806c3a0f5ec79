import { Client, ConditionFailedError } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const sessions = db.bucket("sessions", { conflicts: "linearizable" });
const ttlMs = 30 * 60_000;

async function visit(id: string, page: string): Promise<string> {
  try {
    const session = await sessions.patch(id, { page }, { ttlMs, ifMatch: "*" });
    return `signed in as ${session.json<{ user: string }>().user}`;
  } catch (error) {
    if (error instanceof ConditionFailedError) return "signed out";
    throw error;
  }
}

const id = crypto.randomUUID();
await sessions.put(id, { user: "ada" }, { ttlMs });
console.log(await visit(id, "/cart"));
await sessions.delete(id);
console.log(await visit(id, "/cart"));
