// The state that the calls of a client share. All times are in milliseconds.

import type { StarlingError } from "./errors.js";
import type { Budget, Latency } from "./hedging.js";
import { now } from "./signals.js";
import type { Transport } from "./transport.js";

const MAX_SUSPENSION = 15_000;
const PROBE_INTERVAL = 250;
const RELAPSE_PERIOD = 10_000;

export interface Cluster {
  /** The first cluster that responded. It changes only if one of its endpoints starts to lead to another cluster. */
  id?: string;
  endpoints: Endpoint[];
  token?: string | (() => string | Promise<string>);
  transport: Transport;
  onRetry?: (error: StarlingError) => void;
  timeoutMs: number;
  attemptTimeoutMs: number;

  hedging: boolean;
  budget: Budget;
  reads: Latency;
  writes: Latency;
  /** The clock offset of the endpoint that reported its time last. */
  clockOffset?: number;

  /** Aborts when the client is closed. */
  closed: AbortSignal;
  /** One promise for each lock that the client may hold, which resolves after its release. */
  locks: Set<Promise<void>>;
}

/** The address of a node or a proxy, and what the client has observed there. */
export class Endpoint {
  failures = 0;
  suspendedUntil = 0;
  respondedAt = -Infinity;
  /** The cluster that last responded here. */
  clusterId?: string;
  /** The endpoint has responded to /healthz, although perhaps without the headers. */
  wasIdentified = false;
  /** Added to the monotonic clock, this gives a lower bound of the node's clock. */
  clockOffset?: number;
  /** Calls prefer other endpoints until a probe succeeds. */
  isSlow = false;

  #probeAt = Infinity;
  #recoveredAt = -Infinity;
  #relapses = 0;

  constructor(readonly url: string) {}

  suspend(ms: number): void {
    this.suspendedUntil = now() + Math.min(ms, MAX_SUSPENSION);
  }

  /** Records the time in a response that has just arrived, and returns the new clock offset. */
  recordTime(time: number, sentAt: number): number {
    const [lower, upper] = [time - now(), time + 1 - sentAt];
    const offset = this.clockOffset ?? lower;
    return (this.clockOffset = offset < lower || offset > upper ? lower : offset);
  }

  markSlow(): void {
    if (this.isSlow) return;
    this.isSlow = true;

    // A node that pauses repeatedly passes a probe between its pauses, so each relapse doubles the wait.
    this.#relapses = now() - this.#recoveredAt < RELAPSE_PERIOD ? this.#relapses + 1 : 0;
    this.#probeAt = now() + Math.min(PROBE_INTERVAL * 2 ** this.#relapses, MAX_SUSPENSION);
  }

  /** Reports whether a probe is due. If so, the caller must call endProbe. */
  beginProbe(): boolean {
    if (!this.isSlow || now() < this.#probeAt) return false;
    this.#probeAt = Infinity;
    return true;
  }

  endProbe(succeeded: boolean): void {
    this.isSlow = !succeeded;
    if (succeeded) this.#recoveredAt = now();
    else this.#probeAt = now() + PROBE_INTERVAL;
  }
}
