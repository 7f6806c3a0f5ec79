// One address that the client sends requests to. All times are in milliseconds.

import { now } from "./clock.js";

const MAX_SUSPENSION = 15_000;
const PROBE_INTERVAL = 250;
const RELAPSE_PERIOD = 10_000;

/** Returns the FNV-1a hash of a text. */
export function hash(text: string): number {
  let sum = 0x811c9dc5;
  for (let i = 0; i < text.length; i++) sum = Math.imul(sum ^ text.charCodeAt(i), 0x01000193);
  return sum;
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
  /** The node's last response said that it cannot accept a quorum write. */
  lacksQuorum = false;

  #probeAt = 0;
  #recoveredAt = -Infinity;
  #relapses = 0;

  /** It is undefined unless the endpoint is known to be a member. */
  zone?: string;
  /** The cluster has responded at a discovered address. */
  isConfirmed = false;
  /** The tests of a discovered address since the last that succeeded, and the time of the next. */
  confirmations = 0;
  confirmAt = 0;

  readonly #seed: number;

  /** @param isDiscovered The address comes from the cluster, and not from the application. */
  constructor(
    readonly url: string,
    readonly isDiscovered = false,
  ) {
    this.#seed = hash(url);
  }

  /** Returns the weight of rendezvous hashing (Thaler and Ravishankar, 1998). It is equal in all processes. */
  weight(keyHash: number): number {
    const mixed = Math.imul(keyHash ^ this.#seed, 0x85ebca6b);
    return Math.imul(mixed ^ (mixed >>> 15), 0x9e3779b1) >>> 0;
  }

  suspend(ms: number): void {
    this.suspendedUntil = now() + Math.min(ms, MAX_SUSPENSION);
  }

  /** Records the time in a response that has just arrived, and returns the new clock offset. */
  recordTime(time: number, sentAt: number): number {
    const [lower, upper] = [time - now(), time + 1 - sentAt];
    const offset = this.clockOffset ?? lower;
    return (this.clockOffset = offset < lower || offset > upper ? lower : offset);
  }

  recordQuorum(lacksQuorum: boolean): void {
    if (lacksQuorum && !this.lacksQuorum && !this.isSlow) this.#probeAt = now() + PROBE_INTERVAL;
    this.lacksQuorum = lacksQuorum;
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
    if (!(this.isSlow || this.lacksQuorum) || now() < this.#probeAt) return false;
    this.#probeAt = Infinity;
    return true;
  }

  /** Like `beginProbe`, but a probe is due whenever none is running. */
  beginUrgentProbe(): boolean {
    const wasProbing = this.#probeAt === Infinity;
    this.#probeAt = Infinity;
    return !wasProbing;
  }

  endProbe(succeeded: boolean): void {
    if (succeeded && this.isSlow) this.#recoveredAt = now();
    this.isSlow = !succeeded;
    this.#probeAt = now() + PROBE_INTERVAL;
  }
}
