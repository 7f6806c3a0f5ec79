import { setTimeout as sleep } from "node:timers/promises";
import { Client, type Lease, LeaseLostError } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);

async function lead(lease: Lease): Promise<void> {
  while (lease.held) {
    console.log(`leading with fence ${lease.fence}`);
    await sleep(1000, undefined, { signal: lease.signal });
  }
}

while (true) {
  try {
    await db.bucket("locks", { conflicts: "linearizable" }).lock("scheduler", lead, { ttlMs: 10_000 });
  } catch (error) {
    if (!(error instanceof LeaseLostError)) throw error;
  }
}
