// Sending the first attempts of concurrent calls in one streamed batch. See docs/design/sharing.md.
//
// A call joins the Sharer, and waits until its Share is ready. It has then either succeeded, or is to be sent
// alone, or continues like any other call with the Share as the exchange of its first attempt. Retries, hedges and
// deadlines therefore remain the business of each call. All times are in milliseconds.

import {
  Attempt,
  CLUSTER_HEADER,
  NDJSON,
  NO_QUORUM_HEADER,
  parseProblem,
  type Reply,
  type Request,
} from "./attempt.js";
import { afterTurn, clearTimeout, now, setTimeout, type Timer } from "./clock.js";
import { type Cluster, MAX_HEDGED_BYTES, MAX_HEDGED_KEYS } from "./cluster.js";
import { encodeKey, toHeaderValue, toUtf8, tryFromUtf8 } from "./encoding.js";
import type { Endpoint } from "./endpoint.js";
import { decoding, type Problem, StarlingError, UnavailableError } from "./errors.js";
import { maintain } from "./members.js";
import type { Exchange, Fields, Head } from "./transport.js";
import { META_HEADER, PARTIAL_HEADER, type ValueDocument } from "./values.js";

const MAX_VALUE_BYTES = 8 << 10;
const MAX_RESULT_BYTES = 64 << 10;
// Calls wait for the previous request of their kind to end, but only until it is this old. Otherwise its callers
// would return one by one, and the requests would become ever smaller.
const LINGER = 20;
const PAUSE = 10_000; // A kind of call goes alone for this long after sharing has not worked for it.

const OPERATIONS: Fields = { GET: "get", PUT: "put", DELETE: "delete", PATCH: "patch", POST: "add" };
const SHARED_HEADERS = new Set(["content-type", "idempotency-key", "if-match", "prefer", "x-starling-context"]);

type ResultDocument = ValueDocument & { index: number; status: number; replicas?: string; problem?: Problem };

/** Reports whether a batch can express a small request, and may carry its first attempt. */
export function canShare({ key, write, freshKeys, body, headers = {} }: Request): boolean {
  if (!key || !!freshKeys !== !!write || (body && body.length > MAX_VALUE_BYTES)) return false;
  if ((headers["if-match"] ?? "*") !== "*") return false; // The writes of a lease name an ETag, and must not wait.

  for (const name in headers) {
    if (!SHARED_HEADERS.has(name) || !/^[!-~]([ -~]*[!-~])?$/.test(headers[name])) return false;
  }
  return true;
}

/** One call's part of a shared request. */
export class Share implements Exchange {
  /** The shared request. It is undefined if the call was not sent, or had no effect and is to go alone. */
  carrier?: Carrier;
  /** What the node would have sent to the call alone. */
  reply?: Reply;
  /** Resolves once the share has ended or is slow. */
  readonly ready: Promise<void>;
  wake!: () => void;
  hasEnded = false;

  #error?: Error;
  #wasRead = false;

  constructor(
    readonly request: Request,
    readonly authorization: string | undefined,
    readonly clusterId: string,
    readonly deadline: number,
  ) {
    this.ready = new Promise((resolve) => (this.wake = resolve));
  }

  /** What the calls in one request must have in common. */
  get kind(): string {
    const { bucket, write, params, headers } = this.request;
    const options = `${bucket} ${write} ${params.consistency} ${params.sloppy} ${params.conflicts} ${headers?.prefer}`;
    return `${options} ${this.clusterId} ${this.authorization}`;
  }

  get head(): Promise<Head> {
    return new Promise((resolve, reject) => {
      this.wake = () => (this.reply ? resolve(this.reply) : this.hasEnded && reject(this.#error));
      this.wake();
    });
  }

  async read(): Promise<Uint8Array | undefined> {
    if (this.#wasRead) return undefined;
    this.#wasRead = true;
    return this.reply?.body;
  }

  maybeSent(): boolean {
    return !!this.carrier;
  }

  /** Stops waiting. The request ends once all its calls have done so. */
  close(): void {
    if (this.hasEnded) return;
    this.carrier?.remove(this);
    this.fail(new Error("cancelled"), true);
  }

  succeed(reply: Reply): void {
    this.reply = reply;
    this.hasEnded = true;
    this.wake();
  }

  fail(error: Error, maybeApplied: boolean): void {
    if (!maybeApplied) this.carrier = undefined;
    this.#error = error;
    this.hasEnded = true;
    this.wake();
  }
}

/** The calls of one kind for one endpoint. */
interface Queue {
  name: string;
  endpoint: Endpoint;
  waiting: Share[];
  /** The request that was sent last, while it is running. */
  latest?: Carrier;
  timer?: Timer;
}

/** Combines the calls of one client. */
export class Sharer {
  #joined: Share[] = [];
  readonly #queues = new Map<string, Queue>();
  readonly #pausedUntil = new Map<string, number>();

  constructor(private readonly cluster: Cluster) {}

  join(request: Request, authorization: string | undefined, clusterId: string, deadline: number): Share {
    const share = new Share(request, authorization, clusterId, deadline);
    if (this.#joined.push(share) === 1) afterTurn(() => this.#distribute());
    return share;
  }

  /** Queues the calls of this turn of the event loop for the endpoints to which they would go alone. */
  #distribute(): void {
    const { cluster } = this;
    const joined = this.#joined.splice(0);
    const candidates = joined.length > 1 ? cluster.bestEndpoints() : [];
    if (candidates.length) maintain(cluster, cluster.hedgeDelay(!!joined[0].request.write), joined[0].authorization);

    for (const [name, until] of this.#pausedUntil) if (now() >= until) this.#pausedUntil.delete(name);

    const queues = new Set<Queue>();
    for (const share of joined) {
      if (!candidates.length || (this.#pausedUntil.size && this.#pausedUntil.has(pauseName(share.request)))) {
        share.wake();
        continue;
      }

      const weigh = cluster.weigher(share.request);
      const endpoint = candidates.reduce((a, b) => (weigh(b) < weigh(a) ? b : a));
      const name = `${endpoint.url} ${share.kind}`;
      const queue = this.#queues.get(name) ?? { name, endpoint, waiting: [] };
      queue.waiting.push(share);
      queues.add(queue);
      this.#queues.set(name, queue);
    }

    for (const queue of queues) this.#flush(queue);
  }

  #flush(queue: Queue): void {
    clearTimeout(queue.timer);
    const delay = queue.latest ? queue.latest.attempt.start + LINGER - now() : 0;
    if (queue.waiting.length && queue.waiting.length < MAX_HEDGED_KEYS && delay > 0) {
      queue.timer = setTimeout(() => this.#flush(queue), Math.ceil(delay));
      return;
    }

    const maxBytes = Math.min(2 * this.cluster.hedgedBytes, MAX_HEDGED_BYTES);
    for (const [shares, operations] of split(queue.waiting.splice(0), maxBytes)) {
      if (shares.length > 1 && !this.cluster.closed.aborted) void this.#send(queue, shares, operations);
      else for (const share of shares) share.wake();
    }
    if (!queue.latest && this.#queues.get(queue.name) === queue) this.#queues.delete(queue.name);
  }

  async #send(queue: Queue, shares: Share[], operations: string[]): Promise<void> {
    const { cluster } = this;
    const { endpoint } = queue;
    const sendAlone = () => shares.forEach((share) => share.wake());

    if (!cluster.slots.tryAcquire(endpoint)) {
      const deadline = Math.min(...shares.map((share) => share.deadline));
      if (!(await cluster.slots.acquire(() => endpoint, { deadline, signals: [cluster.closed] }))) return sendAlone();

      // The endpoint may have failed during the wait, and calls may have been cancelled.
      if (!cluster.bestEndpoints().includes(endpoint) || shares.some((share) => share.hasEnded)) {
        cluster.slots.release(endpoint);
        return sendAlone();
      }
    }

    const pause = () => this.#pausedUntil.set(pauseName(shares[0].request), now() + PAUSE);
    let carrier: Carrier;
    try {
      carrier = queue.latest = new Carrier(cluster, endpoint, shares, operations, pause);
      await carrier.run();
    } catch {
      return sendAlone(); // The request could not be built. Each call meets the same error, and reports it.
    } finally {
      cluster.slots.release(endpoint);
    }

    if (queue.latest !== carrier) return;
    queue.latest = undefined;
    afterTurn(() => this.#flush(queue)); // Its callers run first, and may make further calls.
  }
}

const pauseName = ({ bucket, write }: Request) => `${bucket} ${write}`;

/** Yields the calls and the operations of each request. Cancelled calls are left out. */
function* split(waiting: Share[], maxBytes: number): Generator<[Share[], string[]]> {
  let [shares, operations, size]: [Share[], string[], number] = [[], [], 0];
  for (const share of waiting) {
    if (share.hasEnded) continue;

    const operation = encodeOperation(share.request);
    if (shares.length === MAX_HEDGED_KEYS || size + operation.length > maxBytes) {
      yield [shares, operations];
      [shares, operations, size] = [[], [], 0];
    }

    shares.push(share);
    operations.push(operation);
    size += operation.length;
  }
  yield [shares, operations];
}

/** A request that carries several calls. It is sent once, and never retried. */
export class Carrier {
  readonly attempt: Attempt;
  readonly #request: Request;
  readonly #waiting: Set<Share>;

  constructor(
    private readonly cluster: Cluster,
    endpoint: Endpoint,
    private readonly shares: Share[],
    operations: string[],
    private readonly pause: () => void,
  ) {
    const { request, authorization, clusterId } = shares[0];
    const { bucket, write } = request;
    const { consistency, sloppy, conflicts, timeout } = request.params;
    const body = toUtf8(`{"operations":[${operations.join(",")}]}`);
    const params = { consistency, sloppy, conflicts, timeout };
    this.#request = { method: "POST", path: `${bucket}/batch`, params, body, write, bucket, keys: shares.length };

    const headers: Fields = { accept: NDJSON, "content-type": "application/json", [CLUSTER_HEADER]: clusterId };
    if (write) headers["idempotency-age"] = "0";
    if (authorization) headers.authorization = authorization;
    if (request.headers?.prefer) headers.prefer = request.headers.prefer;

    const window = write ? cluster.hedgeDelay(true) : 0;
    this.attempt = new Attempt(cluster, endpoint, this.#request, { signals: [cluster.closed], headers, window });
    this.#waiting = new Set(shares);
    for (const share of shares) share.carrier = this;
  }

  remove(share: Share): void {
    if (this.#waiting.delete(share) && !this.#waiting.size) this.attempt.close();
  }

  async run(): Promise<void> {
    const { write = false } = this.#request;
    const timer = setTimeout(() => this.#waiting.forEach((share) => share.wake()), this.cluster.hedgeDelay(write));

    let error: unknown;
    try {
      await this.#receive();
    } catch (cause) {
      error = cause;
      if (!(cause instanceof UnavailableError)) this.pause(); // For example, a proxy does not allow batches.
    }

    clearTimeout(timer);
    this.attempt.close();
    const maybeApplied = error instanceof StarlingError ? this.attempt.mayHaveApplied(error) : write;
    for (const share of this.#waiting) {
      share.fail(new Error(`a shared request ended without a result: ${error ?? "cut off"}`), maybeApplied);
    }
  }

  async #receive(): Promise<void> {
    const { attempt, cluster } = this;
    const limit = cluster.attemptLimitMs;
    const { status, headers } = await attempt.open(limit);
    cluster.recordId(attempt.endpoint, headers.get(CLUSTER_HEADER));
    if (status !== 200) {
      throw attempt.errorFor(status, parseProblem(headers, await attempt.readAll(limit, attempt.start + limit)));
    }

    attempt.recordLatency(now() - attempt.start, true);
    for await (const lines of attempt.readLines(limit)) {
      decoding(() => lines.forEach((line) => this.#deliver(line, headers)), this.#request.write);
    }
  }

  #deliver(line: string, headers: Head["headers"]): void {
    const doc: ResultDocument = JSON.parse(line);
    const share = this.shares[doc.index];
    if (!this.#waiting.has(share)) return;

    const wasOmitted = doc.problem?.type === "/problems/batch-answer-too-large";
    if (wasOmitted || line.length > MAX_RESULT_BYTES) this.pause(); // Large values would delay the others.

    // A batch reports an invalid argument, such as a TTL, with another problem than a single request does.
    if (wasOmitted || doc.problem?.type === "/problems/bad-body") share.fail(new Error(doc.problem?.detail), false);
    else share.succeed(decodeResult(share.request.method, doc, line, headers));
    this.#waiting.delete(share);
  }
}

/** Returns the operation of a batch that has the same effect and the same ID as the request. */
function encodeOperation({ method, key = "", params, headers = {}, body }: Request): string {
  let text = `{"op":"${OPERATIONS[method]}",`;
  text += /^[ -~]*$/.test(key) ? `"key":${JSON.stringify(key)}` : `"key_base64":"${btoa(encodeKey(key))}"`;

  if (headers["x-starling-context"]) text += `,"context":${JSON.stringify(headers["x-starling-context"])}`;
  if (headers["idempotency-key"]) text += `,"idempotency_key":"${headers["idempotency-key"]}"`;
  if (headers["if-match"]) text += `,"if_match":"*"`;
  if (params.ttl) text += `,"ttl":"${params.ttl}"`;
  if (params.initial_ttl) text += `,"initial_ttl":"${params.initial_ttl}"`;
  if (params.expires_at) text += `,"expires_at":"${params.expires_at}"`;
  if (!body) return text + "}";

  const type = headers["content-type"];
  const content = type === "application/octet-stream" ? undefined : tryFromUtf8(body);
  if (method === "PATCH") return `${text},"patch":${content}}`;
  if (method === "POST") return `${text},${content?.slice(1)}`;

  text += `,"content_type":${JSON.stringify(type)}`;
  if (content === undefined) return `${text},"value_base64":"${body.toBase64()}"}`;
  return `${text},"value":${JSON.stringify(content)}}`;
}

/** Returns the response that a single request would have received. */
function decodeResult(method: string, doc: ResultDocument, line: string, shared: Head["headers"]): Reply {
  const { status, problem } = doc;
  const headers = new Map<string, string>();
  const set = (name: string, value?: string) => value !== undefined && headers.set(name, value);

  set(CLUSTER_HEADER, shared.get(CLUSTER_HEADER));
  set(NO_QUORUM_HEADER, shared.get(NO_QUORUM_HEADER));
  set("x-starling-context", doc.context);
  set("x-starling-replicas", doc.replicas);
  set("etag", doc.etag ?? problem?.etag);
  set("starling-fence", doc.fence);
  set(PARTIAL_HEADER, doc.partial_read);

  if (status >= 400) {
    set("content-type", "application/problem+json");
    set("keep-alive", shared.get("keep-alive"));
    return { status, headers, body: toUtf8(JSON.stringify(problem)) };
  }
  if (status !== 200) return { status, headers, body: toUtf8(status === 300 ? line : "") };
  if (method === "POST") return { status, headers, body: toUtf8(`{"value":${doc.value}}`) };

  set("content-type", toHeaderValue(doc.content_type));
  if (method === "GET") {
    set("last-modified", doc.modified.replace(/\.\d+/, ""));
    set("starling-expires-at", doc.expires_at);
    for (const name in doc.meta) set(META_HEADER + name, toHeaderValue(doc.meta[name]));
  }
  return { status, headers, body: doc.encoding === "base64" ? Uint8Array.fromBase64(doc.value) : toUtf8(doc.value) };
}
