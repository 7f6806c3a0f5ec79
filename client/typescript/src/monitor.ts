// Moving a write in a linearizable bucket away from a silent node. See docs/design/hedging.md.
//
// Its attempts must not race, so the client abandons the attempt and then retries, as it would after a timeout.
// All times are in milliseconds.

import type { Attempt } from "./attempt.js";
import { clearTimeout, now, setTimeout, wasPaused } from "./clock.js";
import { type Cluster, SEQUENTIAL } from "./cluster.js";
import type { Endpoint } from "./endpoint.js";
import { queryPolicy, startProbe } from "./members.js";

// A node has this many checks to answer a probe. Counting checks instead of time keeps a pause of this process from
// using up the node's time.
const CHECKS_PER_PATIENCE = 4;

interface Options {
  bucket: string;
  /** How long the node has to answer a probe. */
  patience: number;
  /** Returns the endpoint to which the call could move, if there is one. */
  findOther(): Endpoint | undefined;
}

/** Abandons an attempt if its window has ended and its node is silent. The caller must call the result to stop. */
export function monitor(cluster: Cluster, attempt: Attempt, { bucket, patience, findOther }: Options): () => void {
  const { endpoint, start } = attempt;
  const interval = Math.ceil(patience / CHECKS_PER_PATIENCE);
  let due = start + attempt.window;
  let silentChecks = 0;
  let hasQueried = false;

  const check = () => {
    if (!cluster.mayBeSequential(bucket) || cluster.closed.aborted) return;

    const isLate = wasPaused(due);
    due = now() + interval;
    timer = setTimeout(check, interval);

    // Any response shows that the node is only busy. The older the attempt is, the longer a response counts, so
    // that a long wait causes few probes.
    const other = isLate || endpoint.respondedAt > (start + now()) / 2 ? undefined : findOther();
    if (!other) {
      silentChecks = 0;
      return;
    }

    if (endpoint.beginUrgentProbe()) startProbe(cluster, endpoint, patience);
    if (++silentChecks <= CHECKS_PER_PATIENCE) return;

    if (cluster.hedgePolicies.get(bucket) === SEQUENTIAL) {
      endpoint.markSlow();
      attempt.expire("the node responded neither to the request nor to a probe");
    } else if (!hasQueried) {
      hasQueried = true;
      void queryPolicy(cluster, other, bucket, attempt.headers);
    }
  };

  let timer = setTimeout(check, Math.max(Math.ceil(due - now()), 0));
  return () => clearTimeout(timer);
}
