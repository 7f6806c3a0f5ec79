// Sending requests: the choice of endpoints, retries, and what is known about a write's outcome.
// All times are in milliseconds.

import { Attempt, CLUSTER_HEADER, NO_QUORUM_HEADER, parseProblem, type Reply, type Request } from "./attempt.js";
import { now, wallNow } from "./clock.js";
import {
  type Cluster,
  FIRST_HEDGE_DELAY,
  MAX_HEDGED_KEYS,
  NO_QUORUM,
  RACE,
  SLACK,
  SLOW,
  UNREACHABLE,
} from "./cluster.js";
import { checkHeader, formatDuration } from "./encoding.js";
import type { Endpoint } from "./endpoint.js";
import { AccessError, ClosedError, hasProblem, setOutcome, StarlingError, UnavailableError } from "./errors.js";
import { maintain } from "./members.js";
import { monitor } from "./monitor.js";
import { race } from "./race.js";
import { canShare, type Share, type Sharer } from "./sharing.js";
import { checkSignal, onAbort, type Signals, sleep, waitFor } from "./signals.js";
import type { Fields, Head } from "./transport.js";

export const MAX_TIMEOUT = 29 * 60_000; // The cluster recognizes a retried increment for 30 minutes.
export const MAX_BACKOFF = 2000;

const LARGE_WINDOW = 1000;
const MAX_WINDOW = 3_600_000;
const MAX_FIRST_WINDOW = 1000; // A slow response from /healthz widens the first write's window up to this limit.
const MAX_REFUSALS = 8; // Further refused attempts are retried like any other failure.
const MIN_PROXY_TIMEOUT = 900;
const SLOW_UPLOAD_RATE = 16; // The window of a large write assumes this many bytes per millisecond.
const RECENT = 1000; // An endpoint that has responded within this time is not frozen.

/** This outweighs all reasons of `Cluster.rank`. */
const TRIED = 2 * UNREACHABLE;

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
  /** Lets the first attempt share a request with other calls. That needs the client's default timeouts. */
  sharer?: Sharer;
  /** The call renews or frees a lock. It does not wait behind other calls, and closing the client does not end it. */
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
  readonly #isUrgent: boolean;
  readonly #created = wallNow();

  /** The endpoint of the last result is first. */
  #endpoints: Endpoint[] = [];
  /** The cluster's endpoints when #endpoints was last updated. */
  #known?: readonly Endpoint[];
  #tried: Endpoint[] = [];
  /** It is undefined if the call may not share a request, or may no longer. */
  #sharer?: Sharer;
  /** Whether the duration of the current request depends mostly on the size of its body. */
  #isUpload = false;
  #pauses = 0;
  #retryAfter = 0;
  #reauthenticated = false;
  #uploadTimeouts = 0;
  /** When the current request was first sent, unless it is a watch. */
  #sendStart = Infinity;
  /** The last result of `checkFreshness`. */
  #stale?: UnavailableError;

  /** The start of the first attempt that may have been applied. */
  #began?: number;
  /** The stamp of that attempt, which every later attempt repeats. */
  #stamp?: number;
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
    this.#isUrgent = !!options.outlivesClient;
    this.#sharer = options.sharer;
  }

  /** Returns the first attempt that succeeds, with its response. An absent key counts as success. */
  async send(request: Request): Promise<Reply & { attempt: Attempt }> {
    if (!request.isAdmin) request.params.timeout = formatDuration(this.#attemptTimeout);
    this.#isUpload = !request.isPage && !!request.body && request.body.length > this.#cluster.hedgedBytes;
    this.maybeApplied = false;
    this.#sendStart = Infinity;
    this.throwIfAborted();

    // For example, the callback of an update may have used up the time.
    if (!this.#hasTime(0)) throw new UnavailableError("the call timed out before its next request was sent");
    this.#cluster.budget.recordCall();

    for (let reported: StarlingError | undefined; ;) {
      try {
        const reply = await this.#attempt(request);
        this.#wrote ||= !!request.write;
        if (this.#unsettled.length) {
          await this.#outlastWindows();
          this.#unsettled = [];
        }
        return reply;
      } catch (error) {
        this.throwIfAborted();
        if (!(error instanceof StarlingError)) throw error;

        // An error response says more than a later connection failure, unless it only refused an attempt.
        if (hasProblem(reported, "attempt-refused")) reported = undefined;
        if (error.status || !reported?.status || reported.name !== error.name) reported = error;
        if (await this.waitToRetry(error)) continue;

        setOutcome(reported, this.maybeApplied);
        throw reported;
      }
    }
  }

  /** Makes one attempt, whose response must start within the limit. The caller must close the attempt. */
  async openStream(request: Request, limit: number): Promise<Attempt> {
    const attempt = this.#start(request, this.#headers(request, await this.#authorization()));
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
    this.#stamp = attempt.stamp;
    this.#unsettled.push(attempt);
  }

  /** Records that an attempt missed its window, so that the next attempt gets a longer one. */
  recordRefusal(attempt: Attempt, request: Request): void {
    const took = now() - attempt.start;
    this.#refusals++;
    this.#minWindow = Math.min(2 * Math.max(attempt.window, took), MAX_WINDOW);
    attempt.recordLatency(took, this.#isSmall(request));
  }

  /**
   * Returns an error if the response of a read comes from a node without a write quorum, and the call has yet to try
   * an endpoint that may have the client's writes.
   */
  checkFreshness({ endpoint, head }: Attempt): UnavailableError | undefined {
    if (!head?.headers.has(NO_QUORUM_HEADER) || !this.#endpoints.some((e) => this.#rank(e) < NO_QUORUM)) return;
    return (this.#stale = new UnavailableError(
      `${endpoint.url}: the node has no write quorum, so its data may be old`,
    ));
  }

  /** Prepares for a write with a new idempotency key. */
  forgetWrite(): void {
    this.#wrote = false;
    this.#began = this.#stamp = undefined;
    this.#unsettled = [];
    this.#refusals = this.#minWindow = 0;
  }

  resetBackoff(): void {
    this.#tried = [];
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
    if (error === this.#stale) return this.#hasTime(0); // The endpoint remains the call's last resort.

    this.skipEndpoint();
    const canFailOver = this.#endpoints.some((endpoint) => this.#rank(endpoint) <= SLOW);
    return canFailOver && !(error.status && error.maybeApplied) ? this.#hasTime(0) : this.pause();
  }

  /** Makes the next attempt prefer the other endpoints. */
  skipEndpoint(): void {
    if (!this.#tried.includes(this.#endpoints[0])) this.#tried.push(this.#endpoints[0]);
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
    const forgotten = this.#began !== undefined && wallNow() - this.#created > MAX_TIMEOUT;
    return now() + delay < this.#deadline && !forgotten;
  }

  #rank(endpoint: Endpoint): number {
    const rank = this.#cluster.rank(endpoint);

    // A read must be able to fall back to a node without a quorum before the attempts at frozen nodes time out.
    const isSilent = endpoint.isSlow && endpoint.respondedAt < this.#sendStart && now() - this.#sendStart > RECENT;
    return (this.#tried.includes(endpoint) ? TRIED : 0) + (isSilent ? rank | UNREACHABLE : rank);
  }

  /** Adopts the cluster's current endpoints. The call stays with its endpoint when the members change. */
  #updateEndpoints(request: Request): void {
    if (this.#known === this.#cluster.endpoints) return;
    const known = (this.#known = this.#cluster.endpoints);
    const kept = this.#endpoints.slice(0, 1).filter((endpoint) => known.includes(endpoint));
    this.#endpoints = [...kept, ...this.#cluster.order(request).filter((endpoint) => endpoint !== kept[0])];
  }

  #sortEndpoints(): Endpoint[] {
    return this.#endpoints.sort((a, b) => this.#rank(a) - this.#rank(b));
  }

  /** Returns the best endpoint. Among slow endpoints, that is the endpoint that responded last. */
  #pickEndpoint(): Endpoint {
    const byLastResponse = (a: Endpoint, b: Endpoint) => (a.isSlow && b.respondedAt - a.respondedAt) || 0;
    return this.#endpoints.sort((a, b) => this.#rank(a) - this.#rank(b) || byLastResponse(a, b))[0];
  }

  /** Makes one attempt, with its hedges. The first attempt of a call may share a request with other calls. */
  async #attempt(request: Request): Promise<Reply & { attempt: Attempt }> {
    // In a linearizable bucket, an attempt within its window relies on having no rival.
    if (this.#unsettled.length && this.#cluster.mayBeSequential(request.bucket)) await this.#outlastWindows();

    const { token, id } = this.#cluster;
    const authorization = typeof token === "function" ? await this.#authorization() : bearer(token);

    let share: Share | undefined;
    if (this.#sharer && id && this.#canShare(request)) {
      share = this.#sharer.join(request, authorization, (this.#scope.clusterId ??= id), this.#deadline);
      const unsubscribe = this.#signals[0] && onAbort([this.#signals[0]], () => share?.close());
      await share.ready;
      unsubscribe?.();

      const { reply, carrier } = share;
      if (reply && carrier && isSuccess(request, reply) && !reply.headers.has(NO_QUORUM_HEADER)) {
        return { status: reply.status, headers: reply.headers, body: reply.body, attempt: carrier.attempt };
      }
    }

    this.#sharer = undefined;
    this.#updateEndpoints(request);
    if (share?.carrier) return this.#race(request, this.#headers(request, authorization), share);

    // A watch holds its connection for as long as nothing changes, so it takes no slot.
    const { slots } = this.#cluster;
    let slot = request.wait ? undefined : this.#pickEndpoint();
    if (slot && !slots.tryAcquire(slot)) slot = await this.#waitForSlot(request);

    try {
      if (this.#mustIdentify(request)) await this.#identify();
      return await this.#race(request, this.#headers(request, authorization));
    } finally {
      if (slot) slots.release(slot);
    }
  }

  async #waitForSlot(request: Request): Promise<Endpoint> {
    const { slots, maxConnections } = this.#cluster;
    const pick = () => {
      this.#updateEndpoints(request);
      return this.#pickEndpoint();
    };

    const deadline = this.#deadline;
    const slot = await slots.acquire(pick, { deadline, signals: this.#signals, isUrgent: this.#isUrgent });
    if (slot && this.#hasTime(0)) return slot;

    if (slot) slots.release(slot);
    throw new UnavailableError(
      `the call timed out while it waited for a connection; make fewer calls at once, or raise timeoutMs or ` +
        `maxConnections, which is ${maxConnections}`,
    );
  }

  #canShare(request: Request): boolean {
    const { delay } = request.write ? this.#cluster.writes : this.#cluster.reads;
    if (!delay || (request.write && this.#cluster.clockOffset === undefined)) return false;
    return this.#isSmall(request) && canShare(request) && this.#hasTime(2 * delay) && !this.#signals[0]?.aborted;
  }

  #mustIdentify(request: Request): boolean {
    const { id, clockOffset, reads, writes } = this.#cluster;
    if (request.write && (!id || clockOffset === undefined) && !this.#pickEndpoint().wasIdentified) return true;

    // The first calls are hedged late, so a cheap request must first show that the endpoint is not frozen.
    const isFirst = !(request.write ? writes : reads).delay && this.#endpoints.length > 1;
    return isFirst && this.#canHedge(request) && now() - this.#pickEndpoint().respondedAt > RECENT;
  }

  /** Learns the cluster's time, and its ID, which keeps a hedge or a retry from another cluster. */
  async #identify(): Promise<void> {
    const { attempt, status } = await this.#race(IDENTIFY, {});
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
  }

  /** Makes one attempt, and hedges it if it is slow. */
  async #race(request: Request, headers: Fields, share?: Share): Promise<Reply & { attempt: Attempt }> {
    if (request.wait) request = this.#limitWait(request);
    else this.#sendStart = Math.min(this.#sendStart, now());
    const isTimed = this.#cluster.hedging && (this.#isSmall(request) || request === IDENTIFY);

    const result = await race(share ? this.#adopt(share) : this.#start(request, headers), {
      delay: () => (isTimed ? Math.max(this.#hedgeDelay(request), this.#minWindow) : Infinity),
      canHedge: () => this.#canHedge(request),
      hedge: (running) => this.#hedge(request, headers, running),
      receive: (attempt) => this.#receive(attempt, request),
      cancel: (attempt) => {
        if (attempt.maybeApplied()) this.recordUnknownOutcome(attempt);
        attempt.close();
      },
    });

    const { attempt } = result;
    const others = this.#endpoints.filter((endpoint) => endpoint !== attempt.endpoint);

    // If a member's own address times out, a firewall may have closed all such addresses.
    if (attempt.timedOut && attempt.endpoint.isDiscovered) others.sort((a, b) => +a.isDiscovered - +b.isDiscovered);
    this.#endpoints = [attempt.endpoint, ...others];

    if ("error" in result) throw result.error;
    if (attempt.isHedge) this.#cluster.budget.recordWin(now() - attempt.start, result.hedges);
    return { ...result.reply, attempt };
  }

  #start(request: Request, headers: Fields): Attempt {
    this.throwIfAborted();
    this.#retryAfter = 0;
    this.#updateEndpoints(request);
    maintain(this.#cluster, this.#cluster.hedgeDelay(!!request.write), headers.authorization);
    return this.#newAttempt(this.#pickEndpoint(), request, headers);
  }

  /** Returns the attempt that a share stands for. */
  #adopt(share: Share): Attempt {
    const { attempt: carrier } = share.carrier!;
    const options = { signals: this.#signals, headers: {}, shared: { carrier, exchange: share } };
    return new Attempt(this.#cluster, carrier.endpoint, share.request, options);
  }

  #canHedge(request: Request): boolean {
    const { hedging, hedgePolicies } = this.#cluster;
    if (request === IDENTIFY) return hedging;
    const isRefused = request.write && (hedgePolicies.get(request.bucket) ?? RACE) !== RACE;
    return hedging && this.#isSmall(request) && !isConditional(request) && !isRefused;
  }

  #hedge(request: Request, headers: Fields, running: Attempt): Attempt | undefined {
    if (!this.#canHedge(request) || !this.#hasTime(0) || this.#signals.some((signal) => signal?.aborted)) return;
    if (request.write && !this.#scope.clusterId) return; // Nothing would keep the hedge from another cluster.
    if (!this.#cluster.budget.takeHedge()) return;

    // Without another endpoint, the hedge uses another connection, which a balancer may send to another node.
    const endpoint = this.#findOtherEndpoint(running) ?? running.endpoint;

    // A further hedge prefers a third endpoint.
    this.#endpoints = [...this.#endpoints.filter((other) => other !== endpoint), endpoint];
    return this.#newAttempt(endpoint, request, { ...headers }, running);
  }

  /** Returns the best endpoint of this cluster other than the endpoint of the attempt. */
  #findOtherEndpoint(attempt: Attempt): Endpoint | undefined {
    const isForeign = ({ clusterId }: Endpoint) => clusterId && clusterId !== this.#cluster.id;
    return this.#sortEndpoints().find((e) => e !== attempt.endpoint && !isForeign(e));
  }

  /** Monitors an attempt if it may be a write in a linearizable bucket. The caller must call the result to stop. */
  #monitor(attempt: Attempt, { bucket }: Request): (() => void) | undefined {
    const cluster = this.#cluster;
    if (!cluster.hedging || !attempt.window || attempt.isHedge || !bucket || !cluster.mayBeSequential(bucket)) return;

    const findOther = () => {
      const other = this.#findOtherEndpoint(attempt);
      return other && this.#rank(other) <= SLOW ? other : undefined;
    };

    // The patience doubles with each attempt, in case the whole network has become slow.
    const patience = cluster.hedgeDelay(true) * 2 ** Math.min(this.#tried.length, 10);
    return monitor(cluster, attempt, { bucket, patience, findOther });
  }

  #newAttempt(endpoint: Endpoint, request: Request, headers: Fields, rival?: Attempt): Attempt {
    const clusterId = (this.#scope.clusterId ??= this.#cluster.id);
    if (clusterId) headers[CLUSTER_HEADER] = clusterId;

    if (request.write && request.bucket && !request.freshKeys) {
      headers.prefer = [headers.prefer, "idempotency=durable"].filter(Boolean).join(", ");
    }

    // A caller's idempotency key may be older than this call, so its age is unknown. For a conditional
    // write or an edit, an age that is too low is still safer than none.
    const began = Math.min(this.#began ?? Infinity, rival?.start ?? Infinity);
    const age = began === Infinity ? 0 : Math.max(1, Math.round(now() - began));
    const needsAge = request.freshKeys || (age && (isConditional(request) || request.hasEdits));
    if (needsAge) headers["idempotency-age"] = String(age);

    const stamp = rival?.stamp ?? this.#stamp;
    const options = { signals: this.#signals, headers, window: this.#window(request), isHedge: !!rival, stamp };
    return new Attempt(this.#cluster, endpoint, request, options);
  }

  /** Reports whether a healthy node responds to the request in the usual time. */
  #isSmall({ keys }: Request): boolean {
    return !!keys && keys <= MAX_HEDGED_KEYS && !this.#isUpload;
  }

  #hedgeDelay(request: Request): number {
    const fallback = request !== IDENTIFY && this.#canHedge(request) ? FIRST_HEDGE_DELAY : undefined;
    return Math.min(this.#cluster.hedgeDelay(!!request.write, fallback), this.#attemptTimeout);
  }

  #window(request: Request): number {
    if (!request.write || !request.keys) return 0;
    if (this.#isSmall(request)) return Math.max(this.#hedgeDelay(request), this.#minWindow);

    // A refusal would repeat the upload, so the window allows for a thin line if the call can wait it out.
    const affordable = Math.min(this.#limit(request), 0.9 * (this.#deadline - now()));
    const upload = (request.body?.length ?? 0) / SLOW_UPLOAD_RATE;
    return Math.max(LARGE_WINDOW, Math.min(upload, affordable), this.#minWindow);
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

      attempt.recordLatency(took, this.#isSmall(request) && !isConditional(request));
      return { status: head.status, headers: head.headers, body };
    } catch (error) {
      if (error instanceof StarlingError) this.#recordFailure(attempt, request, error);
      throw error;
    }
  }

  #recordFailure(attempt: Attempt, request: Request, error: StarlingError): void {
    if (attempt.mayHaveApplied(error)) this.recordUnknownOutcome(attempt);
    if (hasProblem(error, "attempt-refused")) this.recordRefusal(attempt, request);
    if (attempt.timedOut && this.#isUpload) this.#uploadTimeouts++;

    // A wait that ends without a node's response has probably met a proxy's timeout. The limit expires, because
    // the cause may also have been a node that crashed.
    const held = Math.min(now() - attempt.start, request.wait ?? 0);
    if (held >= MIN_PROXY_TIMEOUT && !error.problem && !attempt.head?.headers.has(NO_QUORUM_HEADER))
      this.#scope.maxWait = { length: held / 2, until: now() + 200 * held };
  }

  /** Waits for the response to start, and throws if it reports an error. */
  async #open(attempt: Attempt, request: Request, limit: number): Promise<Head> {
    const stopMonitor = this.#monitor(attempt, request);
    let head: Head;
    try {
      head = await attempt.open(limit);
    } finally {
      stopMonitor?.();
    }

    this.#scope.clusterId ??= this.#cluster.id ?? head.headers.get(CLUSTER_HEADER);
    this.#cluster.recordId(attempt.endpoint, head.headers.get(CLUSTER_HEADER), attempt.isHedge);
    if (isSuccess(request, head)) {
      const error = request.write || request === IDENTIFY ? undefined : this.checkFreshness(attempt);
      if (!error) return head;

      attempt.close();
      throw error;
    }

    const body = await attempt.readAll(limit, attempt.start + limit);
    const error = attempt.errorFor(head.status, parseProblem(head.headers, body));
    this.#retryAfter = 1000 * Math.min(Number(head.headers.get("retry-after")) || 0, 3600);
    const isCausedByReplicas = error.problem?.required !== undefined || hasProblem(error, "index-not-ready");
    if (this.#retryAfter && !error.maybeApplied && !isCausedByReplicas) attempt.endpoint.suspend(this.#retryAfter);
    throw error;
  }

  async #authorization(): Promise<string | undefined> {
    const { token } = this.#cluster;
    if (typeof token !== "function") return bearer(token);

    // The function may wait for another service, so the call's timeout and signal apply to it too.
    this.throwIfAborted();
    try {
      const limit = Math.min(this.#deadline - now(), this.#cluster.timeoutMs);
      const pending = Promise.resolve(token()).then((text) => `Bearer ${text}`.trim());
      const authorization = await waitFor(pending, limit, this.#signals);
      if (!authorization) throw new Error("timed out");
      return checkHeader("authorization", authorization);
    } catch (cause) {
      this.throwIfAborted();
      throw new AccessError(`the token function failed: ${cause}`, { cause });
    }
  }

  #headers(request: Request, authorization: string | undefined): Fields {
    return authorization ? { ...request.headers, authorization } : { ...request.headers };
  }
}

function bearer(token: string | undefined): string | undefined {
  return token ? checkHeader("authorization", `Bearer ${token}`.trim()) : undefined;
}

function isConditional({ headers }: Request): boolean {
  return !!(headers?.["if-match"] || headers?.["if-none-match"]);
}

function isSuccess(request: Request, { status, headers }: Head): boolean {
  if (status === 421) return false;
  if (request === IDENTIFY) return headers.has(CLUSTER_HEADER) || ![429, 502, 503, 504].includes(status);

  // A 404 without a context is for an unknown path, not an absent key.
  if (status === 404) return !request.write && headers.has("x-starling-context");
  // Replicas that are down may have a value, but it would become a sibling of the put.
  if (status === 503) return !!request.precedesPut && headers.get("starling-partial-read") === "siblings";
  return (status >= 200 && status <= 300) || (status === 304 && !!request.wait);
}
