// Makes the calls of the soak test. Arguments: ENDPOINTS. Environment: STARLING_TOKEN.
//
// Each line of the input is a libraryCall, and each line of the output is a callResult.

import { createInterface } from "node:readline";
import { Client, ConditionFailedError, increment, StarlingError } from "starling-client";

const db = new Client(process.argv[1].split(","), { token: process.env.STARLING_TOKEN });

async function perform({ op, bucket: name, mode, key, index, text, delta, ttl }) {
  const bucket = db.bucket(name, { conflicts: mode });
  if (op === "get") {
    const value = await bucket.get(key);
    return value ? { outcome: "ok", text: value.text() } : { outcome: "absent" };
  }

  if (op === "query") {
    const documents = [];
    for await (const value of bucket.query(index, { equal: [text] })) {
      documents.push({ key: value.key, text: value.text() });
    }
    return { outcome: "ok", documents };
  }

  if (op === "add") return { outcome: "ok", text: String(await bucket.add(key, delta, { min: 0 })) };

  if (op === "put") await bucket.put(key, text, { ttlMs: 1000 * ttl || undefined });
  else if (op === "increment") await bucket.patch(key, increment(text, delta));
  else await bucket.delete(key);
  return { outcome: "ok" };
}

function describe(error) {
  if (error instanceof ConditionFailedError) return { outcome: "refused" };
  if (!(error instanceof StarlingError)) throw error;
  return { outcome: error.maybeApplied ? "unknown" : "failed", text: String(error), problem: error.problem?.type };
}

for await (const line of createInterface({ input: process.stdin })) {
  const call = JSON.parse(line);
  perform(call)
    .catch(describe)
    .then((result) => console.log(JSON.stringify({ id: call.id, ...result })));
}

await db.close();
