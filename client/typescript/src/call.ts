// Sending requests: the choice of endpoints, retries, and what is known about a write's outcome.
// All times are in milliseconds.

import { Attempt, CLUSTER_HEADER, parseProblem, probeSlowEndpoints, type Reply, type Request } from "./attempt.js";
import type { Cluster, Endpoint } from "./cluster.js";
import { formatDuration, toByteString, toUtf8 } from "./encoding.js";
import {
  AccessError,
  ClosedError,
  ConditionFailedError,
  hasProblem,
  StarlingError,
  UnavailableError,
} from "./errors.js";
import type { Latency } from "./hedging.js";
import { race } from "./race.js";
import { checkSignal, now, type Signals, sleep, waitFor } from "./signals.js";
import type { Head } from "./transport.js";

export const MAX_TIMEOUT = 29 * 60_000; // The cluster recognizes a retried increment for 30 minutes.
export const MAX_BACKOFF = 2000;
const SLACK = 500; // An attempt outlasts the server's timeout, so that the server can report the outcome.

const MAX_HEDGED_BYTES = 64 << 10;
const MAX_HEDGED_KEYS = 32;
const LARGE_WINDOW = 1000;
const MAX_WINDOW = 3_600_000;
const MAX_FIRST_WINDOW = 1000; // A slow response from /healthz widens the first write's window up to this limit.
const MAX_REFUSALS = 8; // Further refused attempts are retried like any other failure.
const MIN_PROXY_TIMEOUT = 900;

/** The reasons to prefer another endpoint. Each outweighs the ones before it. */
const [SLOW, SUSPENDED, TRIED] = [1, 2, 4];

const IDENTIFY: Request = { method: "GET", path: "/healthz", params: {} };

/** What the calls of one watch, listing or lock share. */
export interface Scope {
  /** The only cluster that may execute the calls. */
  clusterId?: string;
  /** The longest wait that the proxies on the way seem to allow. */
  maxWait?: { length: number; until: number };
}

interface Options {
  timeout?: number;
  attemptTimeout?: number;
  scope?: Scope;
  /** Closing the client does not end the call, because it is needed to free a lock. */
  outlivesClient?: boolean;
}

/** A series of attempts with one deadline. It stays with an endpoint until that endpoint fails or is slow. */
export class Call {
  /** Whether a failed or cancelled attempt of the last request may have been applied. */
  maybeApplied = false;

  readonly #cluster: Cluster;
  readonly #signals: Signals;
  readonly #scope: Scope;
  readonly #deadline: number;
  readonly #attemptTimeout: number;
  readonly #created = Date.now();

  /** The endpoint of the last result is first. */
  readonly #endpoints: Endpoint[] = [];
  readonly #tried = new Set<Endpoint>();
  #pauses = 0;
  #retryAfter = 0;
  #reauthenticated = false;
  #uploadTimeouts = 0;

  /** The start of the first attempt that may have been applied. */
  #began?: number;
  /** The attempts with an unknown outcome that a node may still order. */
  #unsettled: Attempt[] = [];
  /** An earlier request has succeeded, such as the first part of a batch. */
  #wrote = false;
  #refusals = 0;
  #minWindow = 0;

  constructor(cluster: Cluster, signals: Signals, options: Options = {}) {
    signals.forEach(checkSignal);
    this.#cluster = cluster;
    this.#signals = options.outlivesClient ? signals : [...signals, cluster.closed];
    this.#scope = options.scope ?? {};
    this.#deadline = now() + (options.timeout ?? cluster.timeoutMs);
    this.#attemptTimeout = options.attemptTimeout ?? cluster.attemptTimeoutMs;

    // A random order spreads the calls of a slow endpoint over all the others.
    cluster.endpoints.forEach((endpoint, i) =>
      this.#endpoints.splice(Math.floor(Math.random() * (i + 1)), 0, endpoint),
    );
  }

  /** Returns the first attempt that succeeds, with its response. An absent key counts as success. */
  async send(request: Request): Promise<Reply & { attempt: Attempt }> {
    request.params.timeout = formatDuration(this.#attemptTimeout);
    this.maybeApplied = false;
    this.throwIfAborted();

    // For example, the callback of an update may have used up the time.
    if (!this.#hasTime(0)) throw new UnavailableError("the call timed out before its next request was sent");
    this.#cluster.budget.recordCall();

    for (let reported: StarlingError | undefined; ;) {
      try {
        const headers = await this.#headers(request);
        if (request.write && (!this.#cluster.id || this.#cluster.clockOffset === undefined)) await this.#identify();
        const reply = await this.#race(request, headers);
        this.#wrote ||= !!request.write;
        if (this.#unsettled.length) await this.#outlastWindows();
        return reply;
      } catch (error) {
        this.throwIfAborted();
        if (!(error instanceof StarlingError)) throw error;

        // An error response says more than a later connection failure, unless it only refused an attempt.
        if (hasProblem(reported, "attempt-refused")) reported = undefined;
        if (error.status || !reported?.status || reported.name !== error.name) reported = error;
        if (await this.waitToRetry(error)) continue;

        // A failed condition proves that the earlier attempts were not applied either.
        reported.maybeApplied = this.maybeApplied && !(reported instanceof ConditionFailedError);
        throw reported;
      }
    }
  }

  /** Makes one attempt, whose response must start within the limit. The caller must close the attempt. */
  async openStream(request: Request, limit: number): Promise<Attempt> {
    const attempt = this.#start(request, await this.#headers(request));
    await this.#open(attempt, request, limit);
    return attempt;
  }

  /** Throws the reason of the caller's signal, or a ClosedError. */
  throwIfAborted(): void {
    const aborted = this.#signals.find((signal) => signal?.aborted);
    if (aborted !== this.#cluster.closed) return aborted?.throwIfAborted();
    throw new ClosedError("the client is closed", { maybeApplied: this.#wrote || this.#began !== undefined });
  }

  /** Records that an attempt may have been applied, which makes later attempts retries. */
  recordUnknownOutcome(attempt: Attempt): void {
    this.maybeApplied = true;
    this.#began = Math.min(this.#began ?? Infinity, attempt.start);
    this.#unsettled.push(attempt);
  }

  /** Records that an attempt missed its window, so that the next attempt gets a longer one. */
  recordRefusal(attempt: Attempt, request: Request): void {
    const took = now() - attempt.start;
    this.#refusals++;
    this.#minWindow = Math.min(2 * Math.max(attempt.window, took), MAX_WINDOW);
    if (isSmall(request)) this.#cluster.writes.record(attempt.endpoint, took);
  }

  /** Prepares for a write with a new idempotency key. */
  forgetWrite(): void {
    this.#wrote = false;
    this.#began = undefined;
    this.#unsettled = [];
    this.#refusals = this.#minWindow = 0;
  }

  resetBackoff(): void {
    this.#tried.clear();
    this.#reauthenticated = false;
    this.#pauses = 0;
  }

  /** Waits until the attempt that failed with the error should be repeated, or returns false. */
  async waitToRetry(error: StarlingError): Promise<boolean> {
    this.throwIfAborted();
    if (hasProblem(error, "attempt-refused") && this.#refusals <= MAX_REFUSALS) return this.#hasTime(0);
    if (error.status === 401 && typeof this.#cluster.token === "function" && !this.#reauthenticated) {
      this.#reauthenticated = true; // The token may have been replaced since the attempt began.
      return this.pause();
    }
    if (!(error instanceof UnavailableError || (this.#deadline === Infinity && error.status >= 500))) return false;

    this.#cluster.onRetry?.(error);
    this.skipEndpoint();
    const canFailOver = this.#endpoints.some((endpoint) => this.#rank(endpoint) <= SLOW);
    return canFailOver && !(error.status && error.maybeApplied) ? this.#hasTime(0) : this.pause();
  }

  /** Makes the next attempt prefer the other endpoints. */
  skipEndpoint(): void {
    this.#tried.add(this.#endpoints[0]);
    this.#endpoints.push(...this.#endpoints.splice(0, 1));
  }

  /** Backs off. Returns false, without waiting, if no time would be left for another attempt. */
  async pause(): Promise<boolean> {
    const longest = Math.min(50 * 2 ** this.#pauses++, MAX_BACKOFF);
    const delay = Math.max(longest * (1 - Math.random() / 2), this.#retryAfter);
    if (!this.#hasTime(delay)) return false;

    await sleep(delay, ...this.#signals);
    this.throwIfAborted();
    return this.#hasTime(0);
  }

  #hasTime(delay: number): boolean {
    // The monotonic clock can stop while a device sleeps, but the cluster still forgets the write.
    const forgotten = this.#began !== undefined && Date.now() - this.#created > MAX_TIMEOUT;
    return now() + delay < this.#deadline && !forgotten;
  }

  #rank(endpoint: Endpoint): number {
    const isSuspended = now() < endpoint.suspendedUntil;
    return (this.#tried.has(endpoint) ? TRIED : 0) + (isSuspended ? SUSPENDED : 0) + (endpoint.isSlow ? SLOW : 0);
  }

  #sortEndpoints(): Endpoint[] {
    return this.#endpoints.sort((a, b) => this.#rank(a) - this.#rank(b));
  }

  /** Returns the best endpoint. Among slow endpoints, that is the endpoint that responded last. */
  #pickEndpoint(): Endpoint {
    const byLastResponse = (a: Endpoint, b: Endpoint) => (a.isSlow && b.respondedAt - a.respondedAt) || 0;
    return this.#endpoints.sort((a, b) => this.#rank(a) - this.#rank(b) || byLastResponse(a, b))[0];
  }

  /** Learns the cluster's time, and its ID, which keeps a hedge or a retry from another cluster. */
  async #identify(): Promise<void> {
    if (this.#pickEndpoint().wasIdentified) return;
    const { attempt, status } = await this.#race(IDENTIFY, new Headers());
    attempt.endpoint.wasIdentified = status < 500;

    // The reported time may be as old as the whole request, which makes the write look that late.
    this.#minWindow = Math.max(this.#minWindow, Math.min(2 * (now() - attempt.start), MAX_FIRST_WINDOW));
  }

  /** Waits until no other attempt can be ordered any more, so that none can undo the caller's next write. */
  async #outlastWindows(): Promise<void> {
    const end = Math.max(...this.#unsettled.map((attempt) => attempt.windowEnd()));
    while (now() < end) {
      if (!this.#hasTime(0)) throw new UnavailableError("the call timed out while another attempt could still run");
      await sleep(Math.ceil(Math.min(end, this.#deadline) - now()), ...this.#signals);
      this.throwIfAborted();
    }
    this.#unsettled = [];
  }

  /** Makes one attempt, and hedges it if it is slow. */
  async #race(request: Request, headers: Headers): Promise<Reply & { attempt: Attempt }> {
    if (request.wait) request = this.#limitWait(request);
    const isTimed = this.#cluster.hedging && (isSmall(request) || request === IDENTIFY);

    const result = await race(this.#start(request, headers), {
      delay: () => (isTimed ? Math.max(this.#hedgeDelay(request), this.#minWindow) : Infinity),
      hedge: (running) => this.#hedge(request, headers, running),
      receive: (attempt) => this.#receive(attempt, request),
      cancel: (attempt) => {
        if (attempt.maybeApplied()) this.recordUnknownOutcome(attempt);
        attempt.close();
      },
    });

    const { attempt } = result;
    this.#endpoints.unshift(...this.#endpoints.splice(this.#endpoints.indexOf(attempt.endpoint), 1));
    if ("error" in result) throw result.error;
    if (attempt.isHedge) this.#cluster.budget.recordWin(now() - attempt.start, result.hedges);
    return { ...result.reply, attempt };
  }

  #start(request: Request, headers: Headers): Attempt {
    this.throwIfAborted();
    this.#retryAfter = 0;
    if (!this.#cluster.closed.aborted) probeSlowEndpoints(this.#cluster, this.#hedgeDelay(request));
    return this.#newAttempt(this.#pickEndpoint(), request, headers);
  }

  #hedge(request: Request, headers: Headers, running: Attempt): Attempt | undefined {
    if (isConditional(request) || !this.#hasTime(0) || this.#signals.some((signal) => signal?.aborted)) return;
    if (request.write && !this.#scope.clusterId) return; // Nothing would keep the hedge from another cluster.
    if (!this.#cluster.budget.takeHedge()) return;

    // Without another endpoint, the hedge uses another connection, which a balancer may send to another node.
    const isForeign = ({ clusterId }: Endpoint) => clusterId && clusterId !== this.#cluster.id;
    const endpoint = this.#sortEndpoints().find((e) => e !== running.endpoint && !isForeign(e)) ?? running.endpoint;

    // A further hedge prefers a third endpoint.
    this.#endpoints.push(...this.#endpoints.splice(this.#endpoints.indexOf(endpoint), 1));
    return this.#newAttempt(endpoint, request, new Headers(headers), running);
  }

  #newAttempt(endpoint: Endpoint, request: Request, headers: Headers, rival?: Attempt): Attempt {
    const clusterId = (this.#scope.clusterId ??= this.#cluster.id);
    if (clusterId) headers.set(CLUSTER_HEADER, clusterId);

    // A caller's idempotency key may be older than this call, so its age is unknown. For a conditional
    // write, an age that is too low is still safer than none.
    const began = Math.min(this.#began ?? Infinity, rival?.start ?? Infinity);
    const age = began === Infinity ? 0 : Math.max(1, Math.round(now() - began));
    if (request.freshKeys || (age && isConditional(request))) headers.set("idempotency-age", String(age));

    const options = { signals: this.#signals, headers, window: this.#window(request), isHedge: !!rival };
    return new Attempt(this.#cluster, endpoint, request, options);
  }

  #latency(request: Request): Latency {
    return request.write ? this.#cluster.writes : this.#cluster.reads;
  }

  #hedgeDelay(request: Request): number {
    return Math.min(this.#latency(request).delay, this.#attemptTimeout);
  }

  #window(request: Request): number {
    if (!request.write || !request.keys) return 0;
    if (isSmall(request)) return Math.max(this.#hedgeDelay(request), this.#minWindow);

    // A refusal would repeat the upload, so the window is as long as the call can afford to wait out.
    const affordable = Math.min(this.#limit(request), 0.9 * (this.#deadline - now()));
    return Math.max(LARGE_WINDOW, affordable, this.#minWindow);
  }

  /** Returns how long an attempt waits for its response to start. */
  #limit(request: Request): number {
    // Buffers on the way hide the progress of an upload, so each timeout doubles the time for the next attempt.
    const limit = (this.#attemptTimeout + SLACK) * 2 ** this.#uploadTimeouts + (request.wait ?? 0);
    return Math.min(limit, this.#deadline - now());
  }

  #limitWait(request: Request): Request {
    const { maxWait } = this.#scope;
    const wait = maxWait && now() < maxWait.until ? Math.min(maxWait.length, request.wait ?? 0) : request.wait;
    return { ...request, wait, params: { ...request.params, wait: formatDuration(wait) } };
  }

  /** Returns the whole response to an attempt, and records what its outcome means for later attempts. */
  async #receive(attempt: Attempt, request: Request): Promise<Reply> {
    try {
      const head = await this.#open(attempt, request, this.#limit(request));
      const took = now() - attempt.start;
      const body = await attempt.readAll(this.#attemptTimeout + SLACK, request.isPage ? Infinity : this.#deadline);

      if (isSmall(request) && !isConditional(request)) this.#latency(request).record(attempt.endpoint, took);
      return { ...head, body };
    } catch (error) {
      if (error instanceof StarlingError) this.#recordFailure(attempt, request, error);
      throw error;
    }
  }

  #recordFailure(attempt: Attempt, request: Request, error: StarlingError): void {
    if (error.maybeApplied) this.recordUnknownOutcome(attempt);
    if (hasProblem(error, "attempt-refused")) this.recordRefusal(attempt, request);
    if (attempt.timedOut && hasLargeBody(request)) this.#uploadTimeouts++;

    // A wait that ends without a node's response has probably met a proxy's timeout. The limit expires, because
    // the cause may also have been a node that crashed.
    const held = Math.min(now() - attempt.start, request.wait ?? 0);
    if (held >= MIN_PROXY_TIMEOUT && !error.problem)
      this.#scope.maxWait = { length: held / 2, until: now() + 200 * held };
  }

  /** Waits for the response to start, and throws if it reports an error. */
  async #open(attempt: Attempt, request: Request, limit: number): Promise<Head> {
    const head = await attempt.open(limit);
    this.#recordCluster(attempt, head.headers.get(CLUSTER_HEADER));
    if (isSuccess(request, head)) return head;

    const body = await attempt.readAll(limit, attempt.start + limit);
    const error = attempt.errorFor(head.status, parseProblem(head.headers, body));
    this.#retryAfter = 1000 * Math.min(Number(head.headers.get("retry-after")) || 0, 3600);
    if (this.#retryAfter && !error.maybeApplied && error.problem?.required === undefined) {
      attempt.endpoint.suspend(this.#retryAfter); // The cause is this node, not the key's replicas.
    }
    throw error;
  }

  #recordCluster({ endpoint, isHedge }: Attempt, reported: string | null): void {
    if (!reported) return;
    const cluster = this.#cluster;
    cluster.id ??= reported;
    this.#scope.clusterId ??= cluster.id;

    if (endpoint.clusterId === cluster.id) {
      if (isHedge) return; // A slow node is no reason to move to another cluster.
      cluster.id = reported;
    }
    endpoint.clusterId = reported;
  }

  async #authorization(): Promise<string | undefined> {
    const { token } = this.#cluster;
    if (typeof token !== "function") return token ? `Bearer ${token}`.trim() : undefined;

    // The function may wait for another service, so the call's timeout and signal apply to it too.
    this.throwIfAborted();
    try {
      const limit = Math.min(this.#deadline - now(), this.#cluster.timeoutMs);
      const pending = Promise.resolve(token()).then((text) => `Bearer ${text}`.trim());
      const authorization = await waitFor(pending, limit, this.#signals);
      if (!authorization) throw new Error("timed out");
      return authorization;
    } catch (cause) {
      this.throwIfAborted();
      throw new AccessError(`the token function failed: ${cause}`, { cause });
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
    return headers;
  }
}

function hasLargeBody({ body }: Request): boolean {
  return !!body && body.length > MAX_HEDGED_BYTES;
}

/** Reports whether a healthy node responds to the request in the usual time. */
function isSmall(request: Request): boolean {
  return !!request.keys && request.keys <= MAX_HEDGED_KEYS && !hasLargeBody(request);
}

function isConditional({ headers }: Request): boolean {
  return !!(headers?.["if-match"] || headers?.["if-none-match"]);
}

function isSuccess(request: Request, { status, headers }: Head): boolean {
  if (status === 421) return false;
  if (request === IDENTIFY) return headers.has(CLUSTER_HEADER) || ![429, 502, 503, 504].includes(status);

  // A 404 without a context is for an unknown path, not an absent key.
  if (status === 404) return !request.write && headers.has("x-starling-context");
  return (status >= 200 && status <= 300) || (status === 304 && !!request.wait);
}
