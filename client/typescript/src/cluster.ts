// The state that the calls of a client share. All times are in milliseconds.

import { now } from "./clock.js";
import { Slots } from "./connections.js";
import { Endpoint, hash } from "./endpoint.js";
import type { StarlingError } from "./errors.js";
import { Budget, Latency } from "./hedging.js";
import type { Ring } from "./ring.js";
import type { Transport } from "./transport.js";

/** An attempt outlasts the server's timeout, so that the server can report the outcome. */
export const SLACK = 500;
export const PROBE_HEDGE_DELAY = 100;
/** Without a measurement, a slow cluster looks like a slow node. */
export const FIRST_HEDGE_DELAY = 1000;

export const MAX_HEDGED_KEYS = 32;
export const MAX_HEDGED_BYTES = 64 << 10;
const MIN_HEDGED_BYTES = 2 << 10;
const MAX_KNOWN_BUCKETS = 1024;

// A bucket's hedge policy is the value of the header Starling-Hedge. It is "refused" if a slow write must wait.
/** The client may send a hedge. */
export const RACE = "";
/** The client may abandon an attempt, and retry after its window. */
export const SEQUENTIAL = "sequential";

/** The reasons to prefer another endpoint. Each outweighs the ones before it. */
export const [SLOW, OVERLOADED, NO_QUORUM, UNREACHABLE] = [1, 2, 4, 8];

export interface Settings {
  configured: readonly Endpoint[];
  token?: string | (() => string | Promise<string>);
  transport: Transport;
  onRetry?: (error: StarlingError) => void;
  timeoutMs: number;
  attemptTimeoutMs: number;
  maxConnections: number;
  hedging: boolean;
  discovery: boolean;
  zone?: string;
  /** Aborts when the client is closed. */
  closed: AbortSignal;
}

/** The key of a request, and the path of its bucket. */
interface Target {
  bucket?: string;
  key?: string;
}

export interface Cluster extends Settings {}

export class Cluster {
  /** The first cluster that responded. It changes only if a configured endpoint starts to lead to another cluster. */
  id?: string;
  /** The endpoints that calls may use. The array is replaced, and never modified. */
  endpoints: readonly Endpoint[];
  members: readonly Endpoint[] = [];
  ring?: Ring;
  ringEtag?: string;
  refreshAt?: number;
  hasWarnedOfZone = false;

  readonly slots: Slots;
  readonly budget = new Budget();
  readonly reads = new Latency();
  readonly writes = new Latency();
  readonly attemptLimitMs: number;
  /** The size of a body that the network can send well within the hedge delay. */
  hedgedBytes = MIN_HEDGED_BYTES;
  /** The hedge policies that the nodes have reported, by the path of the bucket. */
  readonly hedgePolicies = new Map<string | undefined, string>();
  /** The clock offset of the endpoint that reported its time last. */
  clockOffset?: number;

  /** One promise for each lock that the client may hold, which resolves after its release. */
  readonly locks = new Set<Promise<void>>();
  /** How many locks still need the connections. After `close`, the last of them closes the connections. */
  lockUsers = 0;

  constructor(settings: Settings) {
    Object.assign(this, settings);
    this.endpoints = settings.configured;
    this.slots = new Slots(settings.maxConnections, () => this.endpoints.length > 1);
    this.attemptLimitMs = settings.attemptTimeoutMs + SLACK;
  }

  /** Returns weights that are equal in all processes, and lowest for the owners of a key. No key means any order. */
  weigher({ bucket, key }: Target): (endpoint: Endpoint) => number {
    const keyHash = key ? hash(key) : Math.random() * 2 ** 32;
    const owners = (bucket && key && this.ring?.owners(bucket, key)) || [];
    return (endpoint) => {
      const i = owners.indexOf(endpoint.url);
      return i < 0 ? endpoint.weight(keyHash) : i - owners.length;
    };
  }

  /** Returns the endpoints in the order in which the calls for a key try them. */
  order(target: Target = {}): Endpoint[] {
    const weigh = this.weigher(target);
    return [...this.endpoints].sort((a, b) => this.#tier(a) - this.#tier(b) || weigh(a) - weigh(b));
  }

  rank(endpoint: Endpoint): number {
    const suspension = now() >= endpoint.suspendedUntil ? 0 : endpoint.failures ? UNREACHABLE : OVERLOADED;
    return suspension + (endpoint.lacksQuorum ? NO_QUORUM : 0) + (endpoint.isSlow ? SLOW : 0);
  }

  /** Returns the healthy endpoints among which only the key decides. */
  bestEndpoints(): Endpoint[] {
    // A balancer is not probed, so it may count as slow for a long time.
    if (this.endpoints.length === 1) return [...this.endpoints];

    const healthy = this.endpoints.filter((endpoint) => !this.rank(endpoint));
    const tier = Math.min(...healthy.map((endpoint) => this.#tier(endpoint)));
    return healthy.filter((endpoint) => this.#tier(endpoint) === tier);
  }

  /** Replaces the members, which are given as the zone of each URL. Known endpoints keep their history. */
  setMembers(zones: ReadonlyMap<string, string>, etag?: string, ring?: Ring): void {
    const known = new Map([...this.members, ...this.configured].map((endpoint) => [endpoint.url, endpoint]));
    this.members = [...zones.keys()].map((url) => known.get(url) ?? new Endpoint(url, true));
    for (const endpoint of [...this.configured, ...this.members]) endpoint.zone = zones.get(endpoint.url);

    this.ring = ring;
    this.ringEtag = etag;
    this.#updateEndpoints();
  }

  setConfirmed(endpoint: Endpoint, isConfirmed: boolean): void {
    if (!endpoint.isDiscovered || endpoint.isConfirmed === isConfirmed) return;
    endpoint.isConfirmed = isConfirmed;
    this.#updateEndpoints();
  }

  /** Records which cluster has responded at an endpoint. A slow node is no reason to move to another cluster. */
  recordId(endpoint: Endpoint, reported: string | undefined, isHedge = false): void {
    if (endpoint.isDiscovered && reported !== this.id) this.setConfirmed(endpoint, false);
    if (endpoint.isDiscovered || !reported) return;

    this.id ??= reported;
    if (endpoint.clusterId === this.id && reported !== this.id) {
      if (isHedge) return;
      this.id = reported;
      this.hedgePolicies.clear();
      this.setMembers(new Map());
    }
    endpoint.clusterId = reported;
  }

  recordPolicy(bucket: string, policy: string): void {
    if (!this.hedgePolicies.has(bucket) && this.hedgePolicies.size >= MAX_KNOWN_BUCKETS) this.hedgePolicies.clear();
    this.hedgePolicies.set(bucket, policy);
  }

  mayBeSequential(bucket: string | undefined): boolean {
    return (this.hedgePolicies.get(bucket) ?? SEQUENTIAL) === SEQUENTIAL;
  }

  hedgeDelay(write: boolean, fallback = PROBE_HEDGE_DELAY): number {
    return Math.min((write ? this.writes : this.reads).delay ?? fallback, this.attemptTimeoutMs);
  }

  /** Adapts hedgedBytes. Buffers hide the progress of an upload, so only a response reveals its speed. */
  recordUpload(size: number, took: number, write: boolean): void {
    const delay = this.hedgeDelay(write, FIRST_HEDGE_DELAY);
    if (took <= delay / 2) {
      this.hedgedBytes = Math.min(Math.max(this.hedgedBytes, 2 * size), MAX_HEDGED_BYTES);
    } else if (took > delay && size > MIN_HEDGED_BYTES) {
      this.hedgedBytes = Math.max(Math.min(this.hedgedBytes, size / 2), MIN_HEDGED_BYTES);
    }
  }

  /** Prefers the members in the client's zone to other members, and those to balancers and former members. */
  #tier({ zone }: Endpoint): number {
    return zone === undefined ? 2 : Number(zone !== this.zone);
  }

  #updateEndpoints(): void {
    this.endpoints = [...this.configured, ...this.members.filter((endpoint) => endpoint.isConfirmed)];
  }
}
