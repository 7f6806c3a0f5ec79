// Sending requests: the choice of endpoints, retries, and what is known about a write's outcome.
// All times are in milliseconds.

import { concat, formatDuration, fromUtf8, percentEncode, toByteString, toUtf8 } from "./encoding.js";
import {
  AccessError,
  ConditionFailedError,
  errorFor,
  type Problem,
  StarlingError,
  UnavailableError,
} from "./errors.js";

export const MAX_TIMEOUT = 29 * 60_000; // The cluster recognizes a retried increment for 30 minutes.
export const MAX_BACKOFF = 2000;
export const MAX_RESPONSE_BYTES = 160 << 20; // This fits 100 siblings of 1 MiB in base64.
const MAX_SUSPENSION = 15_000;
const SLACK = 500; // An attempt outlasts the server's timeout, so that the server can report the outcome.
// In a request, this header makes the nodes of other clusters respond with 421. They would not recognize a retry.
const CLUSTER_HEADER = "x-starling-cluster";

export interface Endpoint {
  url: string;
  failures: number;
  suspendedUntil: number;
  /** The cluster that last responded here. */
  clusterId?: string;
  /** The endpoint did not report its cluster when it was asked. */
  hidesCluster?: boolean;
}

export interface Cluster {
  /** The first cluster that responded. It changes only if one of its endpoints starts to lead to another cluster. */
  id?: string;
  endpoints: Endpoint[];
  token?: string | (() => string | Promise<string>);
  fetch: (url: string, init: RequestInit) => Promise<Response>;
  onRetry?: (error: StarlingError) => void;
  timeoutMs: number;
  attemptTimeoutMs: number;
}

/** What every attempt sends. Undefined parameters and headers are omitted. */
export interface Request {
  method: string;
  path: string;
  params: Record<string, string | undefined>;
  headers?: Record<string, string | undefined>;
  body?: Uint8Array;
  write?: boolean;
  /** No earlier call has sent the request's idempotency keys. */
  freshKeys?: boolean;
  /** How long the node may hold the request. */
  wait?: number;
}

/** A response whose body has not been read. The caller must close it. */
export interface Stream {
  status: number;
  headers: Headers;
  /** Returns the next chunk, or undefined at the end. Fails if nothing arrives within the limit. */
  read(limit: number): Promise<Uint8Array | undefined>;
  close(): void;
}

export const now = (): number => performance.now();

/** Waits for a time, or until the signal aborts. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, signal?.aborted ? 0 : Math.max(ms, 0));
    signal?.addEventListener("abort", wake);
  });
}

/** A series of attempts with one deadline. It stays with an endpoint until that endpoint fails. */
export class Call {
  /** Whether a failed attempt of the last request may have been applied. */
  maybeApplied = false;
  readonly signal?: AbortSignal;
  readonly #cluster: Cluster;
  readonly #deadline: number;
  readonly #created = Date.now();
  readonly #endpoints: Endpoint[];
  readonly #tried = new Set<Endpoint>();
  #pauses = 0;
  #retryAfter = 0;
  #reauthenticated = false;
  #attemptStart = 0;
  /** The start of the first attempt that may have been applied. */
  #began?: number;
  /** The only cluster that may execute this call. */
  #clusterId?: string;

  constructor(cluster: Cluster, signal?: AbortSignal, timeout = cluster.timeoutMs) {
    this.signal = signal;
    this.#cluster = cluster;
    this.#deadline = now() + timeout;
    const first = Math.floor(Math.random() * cluster.endpoints.length);
    this.#endpoints = [...cluster.endpoints.slice(first), ...cluster.endpoints.slice(0, first)];
  }

  /** Returns the response of the first attempt that succeeds. An absent key counts as success. */
  async send(request: Request): Promise<{ status: number; headers: Headers; body: Uint8Array }> {
    const { attemptTimeoutMs } = this.#cluster;
    request.params.timeout = formatDuration(attemptTimeoutMs);
    this.maybeApplied = false;
    // For example, the callback of an update may have used up the time.
    if (!this.#hasTime(0)) throw new UnavailableError("the call timed out before its next request was sent");
    for (let reported: StarlingError | undefined; ;) {
      const limit = Math.min(attemptTimeoutMs + SLACK + (request.wait ?? 0), this.#deadline - now());
      try {
        const stream = await this.open(request, limit);
        const body = await readAll(stream, this.#attemptStart + limit, request.write);
        return { status: stream.status, headers: stream.headers, body };
      } catch (error) {
        if (!(error instanceof StarlingError) || this.signal?.aborted) throw error;
        if (error.maybeApplied) this.recordUnknownOutcome();
        // An error response says more than a later connection failure.
        if (error.status || !reported?.status || reported.name !== error.name) reported = error;
        if (await this.waitToRetry(error)) continue;
        // A failed condition proves that the earlier attempts were not applied either.
        reported.maybeApplied = this.maybeApplied && !(reported instanceof ConditionFailedError);
        throw reported;
      }
    }
  }

  /** Records that the last attempt may have been applied, which makes later attempts retries. */
  recordUnknownOutcome(): void {
    this.maybeApplied = true;
    this.#began ??= this.#attemptStart;
  }

  /** Prepares for a write with a new idempotency key. */
  forgetWrite(): void {
    this.#began = undefined;
  }

  resetBackoff(): void {
    this.#tried.clear();
    this.#reauthenticated = false;
    this.#pauses = 0;
  }

  /** Makes one attempt, whose response must start within the limit. */
  async open(request: Request, limit: number): Promise<Stream> {
    const headers = await this.#headers(request);
    this.#attemptStart = now();
    this.#retryAfter = 0;
    const [endpoint] = this.#endpoints.sort((a, b) => this.#rank(a) - this.#rank(b));
    const end = Math.min(this.#attemptStart + limit, this.#deadline);
    if (request.write && !this.#cluster.id && this.#endpoints.length > 1 && !endpoint.hidesCluster) {
      // If the response to the write were lost, its retry could otherwise go to another cluster.
      const health = { method: "GET", path: "/healthz", params: {} };
      const probe = await this.#fetch(endpoint, health, new Headers(), end - now());
      probe.close();
      endpoint.hidesCluster = probe.status < 500 && !probe.headers.has(CLUSTER_HEADER);
    }
    const stream = await this.#fetch(endpoint, request, headers, end - now());
    if (endpoint.failures) endpoint.failures = endpoint.suspendedUntil = 0;
    if (isSuccess(request, stream)) return stream;
    const body = await readAll(stream, this.#attemptStart + limit, request.write);
    const error = errorFor(stream.status, parseProblem(stream.headers, body), request.write);
    this.#retryAfter = 1000 * Math.min(Number(stream.headers.get("retry-after")) || 0, 3600);
    if (this.#retryAfter && !error.maybeApplied && error.problem?.required === undefined) {
      suspend(endpoint, this.#retryAfter); // The cause is this node, not the key's replicas.
    }
    throw error;
  }

  /** Waits until the attempt that failed with the error should be repeated, or returns false. */
  async waitToRetry(error: StarlingError): Promise<boolean> {
    if (error.status === 401 && typeof this.#cluster.token === "function" && !this.#reauthenticated) {
      this.#reauthenticated = true; // The token may have been replaced since the attempt began.
      return this.pause();
    }
    if (!(error instanceof UnavailableError || (this.#deadline === Infinity && error.status >= 500))) return false;
    this.#cluster.onRetry?.(error);
    this.#tried.add(this.#endpoints[0]);
    this.#endpoints.push(...this.#endpoints.splice(0, 1));
    const canFailOver = this.#endpoints.some((endpoint) => this.#rank(endpoint) === 0);
    return canFailOver && !(error.status && error.maybeApplied) ? this.#hasTime(0) : this.pause();
  }

  /** Backs off. Returns false, without waiting, if no time would be left for another attempt. */
  async pause(): Promise<boolean> {
    const longest = Math.min(50 * 2 ** this.#pauses++, MAX_BACKOFF);
    const delay = Math.max(longest * (1 - Math.random() / 2), this.#retryAfter);
    if (!this.#hasTime(delay)) return false;
    await sleep(delay, this.signal);
    this.signal?.throwIfAborted();
    return this.#hasTime(0);
  }

  #hasTime(delay: number): boolean {
    // The monotonic clock can stop while a device sleeps, but the cluster still forgets the write.
    const forgotten = this.#began !== undefined && Date.now() - this.#created > MAX_TIMEOUT;
    return now() + delay < this.#deadline && !forgotten;
  }

  #rank(endpoint: Endpoint): number {
    return (this.#tried.has(endpoint) ? 2 : 0) + (now() < endpoint.suspendedUntil ? 1 : 0);
  }

  async #fetch(endpoint: Endpoint, request: Request, sent: Headers, limit: number): Promise<Stream> {
    const query = Object.entries(request.params).flatMap(([name, value]) =>
      value ? `${name}=${percentEncode(value)}` : [],
    );
    this.#clusterId ??= this.#cluster.id;
    if (this.#clusterId) sent.set(CLUSTER_HEADER, this.#clusterId);
    const attempt = new AbortController();
    const init: RequestInit = {
      method: request.method,
      headers: sent,
      body: request.body as BodyInit | undefined,
      signal: attempt.signal,
      cache: "no-store",
      credentials: "omit",
      redirect: "manual",
    };
    const close = () => {
      this.signal?.removeEventListener("abort", close);
      attempt.abort();
    };
    // The timer runs only while waiting for the node, and not while the caller processes an event.
    const receive = async <T>(limit: number, next: () => Promise<T>): Promise<T> => {
      const timer = setTimeout(() => attempt.abort(new Error("timed out")), Math.max(limit, 1));
      try {
        return await next();
      } catch (cause) {
        close();
        this.signal?.throwIfAborted();
        suspend(endpoint, 500 * 2 ** endpoint.failures++);
        const reason = (cause as Error).cause ?? cause;
        throw new UnavailableError(`${endpoint.url}: ${reason}`, {
          cause,
          maybeApplied: request.write && !failedToConnect(reason),
        });
      } finally {
        clearTimeout(timer);
      }
    };
    this.signal?.throwIfAborted();
    this.signal?.addEventListener("abort", close);
    const { fetch } = this.#cluster; // A browser's fetch cannot be called as a method of another object.
    const { status, headers, body } = await receive(limit, () =>
      fetch(`${endpoint.url}${request.path}?${query.join("&")}`, init),
    );
    const reported = headers.get(CLUSTER_HEADER);
    if (reported) {
      if (!this.#cluster.id || this.#cluster.id === endpoint.clusterId) this.#cluster.id = reported;
      endpoint.clusterId = reported;
    }
    const reader = body?.getReader();
    return { status, headers, close, read: (limit) => receive(limit, async () => (await reader?.read())?.value) };
  }

  async #authorization(): Promise<string | undefined> {
    const { token } = this.#cluster;
    if (typeof token !== "function") return token ? `Bearer ${token}`.trim() : undefined;
    // The function may wait for another service, so the call's timeout and signal apply to it too.
    this.signal?.throwIfAborted();
    const waiting = new AbortController();
    const stop = () => waiting.abort();
    this.signal?.addEventListener("abort", stop);
    try {
      const limit = Math.min(this.#deadline - now(), this.#cluster.timeoutMs);
      const timeOut = () => Promise.reject(new Error("timed out"));
      return `Bearer ${await Promise.race([token(), sleep(limit, waiting.signal).then(timeOut)])}`.trim();
    } catch (cause) {
      this.signal?.throwIfAborted();
      throw new AccessError(`the token function failed: ${cause}`, { cause });
    } finally {
      this.signal?.removeEventListener("abort", stop);
      stop();
    }
  }

  async #headers(request: Request): Promise<Headers> {
    const headers = new Headers();
    const authorization = await this.#authorization();
    for (const [name, value] of Object.entries({ ...request.headers, authorization })) {
      if (value === undefined) continue;
      // Node.js would report this mistake as a network error, whose outcome is unknown.
      if (/[\0-\x08\n-\x1f\x7f]/.test(value)) throw new TypeError(`header ${name} has a control character`);
      headers.set(name, toByteString(toUtf8(value)));
    }
    // A caller's idempotency key may be older than this call, so its age is unknown. For a conditional
    // write, an age that is too low is still safer than none.
    const age = this.#began === undefined ? 0 : Math.max(1, Math.round(now() - this.#began));
    if (request.freshKeys || (age && (headers.has("if-match") || headers.has("if-none-match")))) {
      headers.set("idempotency-age", String(age));
    }
    return headers;
  }
}

function suspend(endpoint: Endpoint, ms: number): void {
  endpoint.suspendedUntil = now() + Math.min(ms, MAX_SUSPENSION);
}

/** Reports whether the request was certainly not sent. Node.js can tell, but browsers give no reason. */
function failedToConnect(reason: unknown): boolean {
  if (reason instanceof AggregateError) return reason.errors.every(failedToConnect);
  const { syscall, code } = reason as { syscall?: string; code?: string };
  return syscall === "connect" || syscall === "getaddrinfo" || code === "UND_ERR_CONNECT_TIMEOUT";
}

function isSuccess(request: Request, { status, headers }: Stream): boolean {
  // A 404 without a context is for an unknown path, not an absent key.
  if (status === 404) return !request.write && headers.has("x-starling-context");
  return (status >= 200 && status <= 300) || (status === 304 && !!request.wait);
}

function parseProblem(headers: Headers, body: Uint8Array): Problem | undefined {
  if (!headers.get("content-type")?.startsWith("application/problem+json")) return undefined;
  try {
    return JSON.parse(fromUtf8(body));
  } catch {
    return undefined; // The status is enough to report the error.
  }
}

async function readAll(stream: Stream, deadline: number, write?: boolean): Promise<Uint8Array> {
  const chunks = [];
  try {
    for (let size = 0; size <= MAX_RESPONSE_BYTES;) {
      const chunk = await stream.read(deadline - now());
      if (!chunk) return concat(chunks);
      chunks.push(chunk);
      size += chunk.length;
    }
    throw new StarlingError(`the response exceeds ${MAX_RESPONSE_BYTES} bytes`, { maybeApplied: write });
  } finally {
    stream.close();
  }
}
