import { Client, ConditionFailedError } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const sessions = db.bucket("sessions", { conflicts: "linearizable" });
const ttlMs = 30 * 60_000;

async function visit(id: string): Promise<string> {
  const session = await sessions.get(id);
  if (!session) return "signed out";
  try {
    await sessions.put(id, session.text(), { ttlMs, ifMatch: session.etag });
  } catch (error) {
    // The condition fails if another request has renewed or ended the session.
    if (!(error instanceof ConditionFailedError)) throw error;
  }
  return `signed in as ${session.text()}`;
}

const id = crypto.randomUUID();
await sessions.put(id, "ada", { ttlMs });
console.log(await visit(id));
await sessions.delete(id);
console.log(await visit(id));
