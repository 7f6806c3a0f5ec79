// One request to one endpoint. All times are in milliseconds.

import type { Cluster, Endpoint } from "./cluster.js";
import { concat, fromUtf8, percentEncode } from "./encoding.js";
import { ConditionFailedError, errorFor, hasProblem, type Problem, StarlingError, UnavailableError } from "./errors.js";
import { now, onAbort, type Signals } from "./signals.js";
import type { Exchange, Head } from "./transport.js";

export const MAX_RESPONSE_BYTES = 160 << 20; // This fits 100 siblings of 1 MiB in base64.
// In a request, this header makes the nodes of other clusters respond with 421. They would not recognize a retry.
export const CLUSTER_HEADER = "x-starling-cluster";
const MAX_CLOCK_LEAD = 2000; // A node refuses an attempt that claims to come from further in its future.

/** What every attempt sends. Undefined parameters and headers are omitted. */
export interface Request {
  method: string;
  path: string;
  params: Record<string, string | undefined>;
  headers?: Record<string, string | undefined>;
  body?: Uint8Array;
  write?: boolean;
  /** The number of keys that the request names. A small range counts as one. Without keys, it is never hedged. */
  keys?: number;
  /** No earlier call has sent the request's idempotency keys. */
  freshKeys?: boolean;
  /** How long the node may hold the request. */
  wait?: number;
  /** The response may outlast the call's timeout, as long as data keeps arriving. */
  isPage?: boolean;
}

export interface Reply extends Head {
  body: Uint8Array;
}

interface AttemptOptions {
  signals: Signals;
  /** The attempt adds its own headers to these. */
  headers: Headers;
  /** The time within which the node must order a write, or else refuse it. */
  window?: number;
  isHedge?: boolean;
}

/** A request that has been sent. The caller must call `open`, and then read the whole body or call `close`. */
export class Attempt {
  readonly start = now();
  readonly isHedge: boolean;
  readonly window: number;
  head?: Head;
  timedOut = false;

  readonly #cluster: Cluster;
  readonly #request: Request;
  readonly #exchange: Exchange;
  readonly #unsubscribe: () => void;
  /** The start of the window by the node's clock. */
  readonly #sent: number;
  #interrupt?: (reason: Error) => void;
  #closed = false;

  constructor(
    cluster: Cluster,
    readonly endpoint: Endpoint,
    request: Request,
    { signals, headers, window = 0, isHedge = false }: AttemptOptions,
  ) {
    this.#cluster = cluster;
    this.#request = request;
    this.isHedge = isHedge;

    this.window = Math.ceil(window);
    this.#sent = Math.floor(this.start + this.#clockOffset());
    if (window) {
      headers.set("starling-attempt", `sent=${this.#sent}, window=${this.window}${isHedge ? ", hedge" : ""}`);
    }

    const { method, path, params, body } = request;
    const query = Object.entries(params).flatMap(([name, value]) => (value ? `${name}=${percentEncode(value)}` : []));
    const url = endpoint.url + path + (query.length ? "?" : "") + query.join("&");
    this.#exchange = cluster.transport.send(url, { method, headers, body });
    this.#unsubscribe = onAbort(signals, () => this.close());
  }

  /** Waits for the headers of the response. */
  async open(limit: number): Promise<Head> {
    const { status, headers } = await this.#receive(limit, () => this.#exchange.head);
    const { endpoint } = this;
    endpoint.respondedAt = now();
    if (endpoint.failures) endpoint.failures = endpoint.suspendedUntil = 0;

    const time = Number(headers.get("starling-time"));
    if (time > 0 && Number.isSafeInteger(time)) this.#cluster.clockOffset = endpoint.recordTime(time, this.start);
    return (this.head = { status, headers });
  }

  /** Returns the next chunk, or undefined at the end. Fails if nothing arrives within the limit. */
  read(limit: number): Promise<Uint8Array | undefined> {
    return this.#receive(limit, () => this.#exchange.read());
  }

  /** Returns the body. The limit applies to each chunk, so that a slow line is not mistaken for a dead node. */
  async readAll(limit: number, deadline: number): Promise<Uint8Array> {
    const chunks = [];
    try {
      for (let size = 0; size <= MAX_RESPONSE_BYTES;) {
        const chunk = await this.read(Math.min(limit, deadline - now()));
        if (!chunk) return concat(chunks);
        chunks.push(chunk);
        size += chunk.length;
      }
      throw new StarlingError(`the response exceeds ${MAX_RESPONSE_BYTES} bytes`, {
        maybeApplied: this.maybeApplied(),
      });
    } finally {
      this.close();
    }
  }

  /** Cancels the request, unless it is complete. */
  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#interrupt?.(new Error("cancelled"));
    this.#unsubscribe();
    this.#exchange.close();
  }

  /** Reports whether the attempt is a write that may have reached a node. */
  maybeApplied(reason?: unknown): boolean {
    return !!this.#request.write && (!!this.head || this.#exchange.maybeSent(reason));
  }

  /** Returns the monotonic time after which no node can order this attempt. */
  windowEnd(): number {
    if (!this.window) return 0;

    // A later response may have shown that `sent` was ahead of the node's clock, which extends the window.
    const lead = this.#sent - this.#clockOffset() - this.start;
    return this.start + Math.max(0, Math.min(lead, MAX_CLOCK_LEAD)) + this.window + 1;
  }

  /** Returns the error for a response to this attempt, or for one operation in that response. */
  errorFor(status: number, problem?: Problem, write = this.#request.write): StarlingError {
    const error = errorFor(status, problem, write);
    if (status === 429 || hasProblem(error, "overloaded")) this.#cluster.budget.recordOverload();
    if (write && this.#cluster.transport.resends && !rejectsEveryCopy(error)) error.maybeApplied = true;
    return error;
  }

  #clockOffset(): number {
    return this.endpoint.clockOffset ?? this.#cluster.clockOffset ?? Date.now() - now();
  }

  /** The timer runs only while waiting for the node, and not while the caller processes an event. */
  async #receive<T>(limit: number, next: () => Promise<T>): Promise<T> {
    const expire = () => {
      this.timedOut = true;
      this.#interrupt?.(new Error("timed out"));
    };
    const timer = setTimeout(expire, Math.max(limit, 1));

    try {
      if (this.#closed) throw new Error("cancelled");
      return await new Promise<T>((resolve, reject) => {
        this.#interrupt = reject;
        next().then(resolve, reject);
      });
    } catch (cause) {
      if (!this.#closed) this.endpoint.suspend(500 * 2 ** this.endpoint.failures++);
      this.close();

      const reason = (cause as Error | undefined)?.cause ?? cause;
      const text = reason instanceof AggregateError ? reason.errors.join("; ") : reason;
      throw new UnavailableError(`${this.endpoint.url}: ${text}`, { cause, maybeApplied: this.maybeApplied(reason) });
    } finally {
      this.#interrupt = undefined;
      clearTimeout(timer);
    }
  }
}

/** Reports whether the error proves that an earlier copy of the same request was not applied either. */
function rejectsEveryCopy(error: StarlingError): boolean {
  if (error instanceof UnavailableError) return false;
  return error instanceof ConditionFailedError || [400, 404, 405, 409, 413, 415, 422].includes(error.status);
}

export function parseProblem(headers: Headers, body: Uint8Array): Problem | undefined {
  if (!headers.get("content-type")?.startsWith("application/problem+json")) return undefined;
  try {
    return JSON.parse(fromUtf8(body));
  } catch {
    return undefined; // The status is enough to report the error.
  }
}

/** Probes the slow endpoints that are due. Calls trigger the probes, so that an idle client has no timers. */
export function probeSlowEndpoints(cluster: Cluster, delay: number): void {
  for (const endpoint of cluster.endpoints) {
    if (endpoint.beginProbe()) void probe(cluster, endpoint, delay).then((succeeded) => endpoint.endProbe(succeeded));
  }
}

async function probe(cluster: Cluster, endpoint: Endpoint, delay: number): Promise<boolean> {
  // A handshake can take longer than the delay. The probe completes it, so that the next probe can succeed.
  const limit = Math.min(4 * delay, cluster.attemptTimeoutMs);
  const request = { method: "GET", path: "/readyz", params: {} };

  try {
    const attempt = new Attempt(cluster, endpoint, request, { signals: [cluster.closed], headers: new Headers() });
    const { status } = await attempt.open(limit);
    await attempt.readAll(limit, attempt.start + limit);
    return status < 500 && now() - attempt.start <= delay; // A proxy may hide this path behind a 403 or a 404.
  } catch {
    return false;
  }
}
