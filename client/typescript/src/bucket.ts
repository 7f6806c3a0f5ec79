import type { Request } from "./attempt.js";
import { runBatch } from "./batch.js";
import { Call, type Scope } from "./call.js";
import { now } from "./clock.js";
import type { Cluster } from "./cluster.js";
import { encodeKey, fromUtf8, toUtf8 } from "./encoding.js";
import { BatchError, ConditionFailedError, decoding, hasProblem, StarlingError, UnavailableError } from "./errors.js";
import { type FeedEvent, follow } from "./feed.js";
import { type Lease, Lock, type LockOptions } from "./lease.js";
import {
  type Bounds,
  checkOperation,
  type Command,
  type Conditions,
  type EditGuards,
  type Edits,
  type Operation,
  OPTIONS_OF,
  type PutOptions,
  type Results,
  type WriteOptions,
} from "./operations.js";
import { Options } from "./options.js";
import { fetchPages, type Listing, newListing, type Paging, readPages, type ScanPage, type Send } from "./paging.js";
import {
  type Count,
  encodeObject,
  encodeRange,
  encodeSelection,
  type IndexRange,
  type IndexStatus,
  matchesNothing,
  type Members,
  type Selection,
} from "./query.js";
import { Routes, UNKNOWN_ETAG } from "./routes.js";
import type { Sharer } from "./sharing.js";
import { interruptible, type Signals, sleep } from "./signals.js";
import { runTransaction, type TransactionOperation, type TransactionOptions } from "./transaction.js";
import {
  type Data,
  encode,
  NO_CONTEXT,
  resolved,
  type Resolver,
  SiblingsError,
  Value,
  type Written,
} from "./values.js";

const MAX_HEDGED_LISTING = 100;
const MAX_SEGMENTS = 65536;
const MAX_PAGE_SIZE = 1000;
/** Many callers need no more values than this. */
const VALUES_PAGE_SIZE = 100;
const INDEX_POLL_INTERVAL = 200;

/** How long a declaration may wait for all members. */
const DECLARE_TIMEOUT = 30_000;

const LIST_OPTIONS = "prefix after before reverse limit cursor where allowPartial signal";
const SCAN_OPTIONS = "prefix segment segments cursor where allowPartial signal";
const COUNT_OPTIONS = "equal gt gte lt lte prefix where allowPartial signal";
const QUERY_OPTIONS = `${COUNT_OPTIONS} reverse limit pageSize cursor`;

const OPTIONS = {
  bucket: new Options("bucket", "conflicts resolve consistency sloppy onPartial"),
  call: new Options("this method", "signal"),
  get: new Options("get", `${OPTIONS_OF.get} signal`),
  put: new Options("put", `${OPTIONS_OF.put} signal`, true),
  delete: new Options("delete", `${OPTIONS_OF.delete} signal`, true),
  add: new Options("add", `${OPTIONS_OF.add} signal`, true),
  patch: new Options("patch", `${OPTIONS_OF.patch} signal`, true),
  update: new Options("update", "ttlMs signal"),
  batch: new Options("batch", "minimal signal"),
  transact: new Options("transact", "idempotencyKey minimal signal"),
  keys: new Options("keys", LIST_OPTIONS),
  list: new Options("a listing", `${LIST_OPTIONS} fields`),
  scanKeys: new Options("scanKeys", SCAN_OPTIONS),
  scanValues: new Options("scanValues", `${SCAN_OPTIONS} fields`),
  scanPages: new Options("scanPages", `${SCAN_OPTIONS} fields values`),
  query: new Options("a query", `${QUERY_OPTIONS} fields`),
  queryKeys: new Options("queryKeys", QUERY_OPTIONS),
  count: new Options("count", COUNT_OPTIONS),
  waitForIndex: new Options("waitForIndex", "timeoutMs signal"),
  deletePrefix: new Options("deletePrefix", "after before signal", true),
  watch: new Options("watch", "waitMs signal"),
  changes: new Options("changes", "prefix since signal"),
  lock: new Options("lock", "ttlMs waitMs owner signal"),
};

export type Mode = "siblings" | "lww" | "counter" | "map" | "redis" | "linearizable";

/** The properties of a bucket, as the HTTP API names them. Null selects the default. */
export interface BucketProperties {
  conflicts?: Mode;
  /** A duration, such as "30d". */
  ttl?: string | null;
  /** Whether other nodes may stand in for owners that are down. Queries and listings do not see their writes. */
  sloppy?: boolean | null;
  /** The quota: the size of one replica in bytes, at which writes that would grow it throw a QuotaExceededError. */
  max_bytes?: number | null;
  partition_delimiter?: string | null;
  /**
   * The one to three JSON Pointers of each index, such as `{ by_author: ["/author", "/created"] }`. In `declare`, null
   * drops an index, and the indexes that are not named stay.
   */
  indexes?: Record<string, readonly string[] | null> | null;
  [name: string]: unknown;
}

export interface BucketOptions {
  /** The mode that the bucket must have. Otherwise each call fails, and has no effect. */
  conflicts?: Mode;
  /** Merges the siblings of every key that is read through the handle. */
  resolve?: Resolver;
  /** How many replicas must respond. The default is the bucket's property. */
  consistency?: "one" | "two" | "three" | "quorum" | "all";
  /** Whether other nodes may stand in for owners that are down. The default is the bucket's property. */
  sloppy?: boolean;
  /**
   * Receives the key of each read to which fewer than R replicas responded, even if the read found no value.
   * It must not throw.
   */
  onPartial?: (key: string) => void;
}

export interface CallOptions {
  /** Ends the call with the signal's reason. An aborted write may have been applied. */
  signal?: AbortSignal;
}

export interface ListOptions extends CallOptions, Selection {
  /** If the prefix includes the bucket's partition delimiter, only one partition is read. */
  prefix?: string;
  /** The exclusive lower bound, even with `reverse`. It is a whole key, which includes the prefix. */
  after?: string;
  /** The exclusive upper bound. */
  before?: string;
  /** List the keys in descending order. */
  reverse?: boolean;
  /** The maximum number of keys. With a prefix, a listing of up to 100 is hedged like a get. */
  limit?: number;
  /** Continues a listing with the same options after the page whose `next` this is, in either direction. */
  cursor?: string | null;
}

/** A part of a listing or a query. */
export interface Page {
  values: Value[];
  /** The `cursor` of the next page. It is undefined at the end. */
  next?: string;
  /** Whether this or an earlier page was read from too few owners. */
  partial: boolean;
}

export interface ScanOptions extends CallOptions, Selection {
  prefix?: string;
  /** The part of the bucket to scan, from 0 to `segments` - 1. It is required if there are several. */
  segment?: number;
  /** The number of parts, up to 65,536. Workers that scan all parts receive each key once. */
  segments?: number;
  /** Resumes a scan with the same prefix and segment; see `scanPages`. */
  cursor?: string;
}

export interface CountOptions extends CallOptions, IndexRange, Pick<Selection, "where" | "allowPartial"> {}

export interface QueryOptions extends CallOptions, IndexRange, Selection {
  /** Return the documents in descending order. */
  reverse?: boolean;
  /** The maximum number of documents in total. */
  limit?: number;
  /** The maximum number of documents in a response, up to 1,000. The default is 100, which is hedged like a get. */
  pageSize?: number;
  /**
   * Continues a query after the page whose `next` this is. `equal`, the bounds, `reverse` and `where` must not change.
   * It is encrypted, so an application can pass it to its users.
   */
  cursor?: string | null;
}

export interface DeletePrefixOptions extends CallOptions {
  /** Delete only the keys after this one. It is a whole key, which must start with the prefix. */
  after?: string;
  /** Delete only the keys before this one. It is a whole key, which must start with the prefix. */
  before?: string;
}

export interface WatchOptions extends CallOptions {
  /** How long a node holds each request: 30 s by default, and at most 55 s. A proxy's timeout shortens it. */
  waitMs?: number;
}

export interface ChangesOptions extends CallOptions {
  prefix?: string;
  /** The cursor of a checkpoint, or "now". Without it, the feed starts with the existing keys. */
  since?: string;
}

/** The keys of one bucket. A key has 1 to 1,280 bytes of UTF-8. Every method can fail with a StarlingError. */
export class Bucket {
  readonly name: string;
  readonly #cluster: Cluster;
  readonly #sharer?: Sharer;
  readonly #routes: Routes;
  readonly #resolve?: Resolver;
  readonly #onPartial?: (key: string) => void;

  /** @internal */
  constructor(cluster: Cluster, sharer: Sharer | undefined, name: string, options: BucketOptions) {
    const { conflicts, resolve, consistency, sloppy, onPartial } = OPTIONS.bucket.check(options);
    checkName("bucket", name);
    this.name = name;
    this.#cluster = cluster;
    this.#sharer = sharer;
    this.#routes = new Routes(`/v1/buckets/${name}`, { conflicts, consistency, sloppy: sloppy?.toString() });
    this.#resolve = resolve;
    this.#onPartial = onPartial;
  }

  /** Returns the bucket's properties, or undefined if it has not been declared. */
  async properties(options: CallOptions = {}): Promise<BucketProperties | undefined> {
    const { signal } = OPTIONS.call.check(options);
    return this.#describe(this.#newCall([signal]), { method: "GET", path: this.#routes.path, params: {} });
  }

  /**
   * Declares the bucket with the handle's mode, and returns all its properties. It needs an admin. Properties that
   * are omitted keep their values, so an application can call this at each start. It fails if the bucket has a mode
   * that cannot change.
   */
  async declare(properties: BucketProperties = {}, options: CallOptions = {}): Promise<BucketProperties> {
    const { signal } = OPTIONS.call.check(options);
    const { path, params } = this.#routes;
    const { body, type } = encode({ ...properties, conflicts: params.conflicts ?? properties.conflicts });
    const call = new Call(this.#cluster, [signal], { timeout: DECLARE_TIMEOUT, attemptTimeout: DECLARE_TIMEOUT });
    const request = { method: "PATCH", path, params: { confirm: this.name }, headers: { "content-type": type }, body };
    return (await this.#describe(call, { ...request, write: true })) ?? {};
  }

  async #describe(call: Call, request: Request): Promise<BucketProperties | undefined> {
    const { body } = await call.send({ ...request, isAdmin: true });
    const { declared, properties } = decoding(() => JSON.parse(fromUtf8(body)), request.write);
    return declared ? properties : undefined;
  }

  /**
   * Returns the value of a key, or undefined if it has none. With a context, the result is at least as
   * recent as the call that returned the context. Siblings without a resolver cause a SiblingsError.
   */
  async get(key: string, options?: CallOptions & { context?: string }): Promise<Value | undefined> {
    return this.#single(await this.#run({ ...OPTIONS.get.check(options), op: "get", key }));
  }

  /** Writes bytes, text, or anything else as JSON. Nodes accept up to 1 MiB by default. */
  async put(key: string, value: Data, options?: CallOptions & PutOptions & Conditions): Promise<Written> {
    return this.#run({ ...OPTIONS.put.check(options), op: "put", key, value });
  }

  /** Deletes a key, which need not exist. */
  async delete(
    key: string,
    options?: CallOptions & Omit<WriteOptions, "ttlMs"> & Pick<Conditions, "ifMatch">,
  ): Promise<Written> {
    return this.#run({ ...OPTIONS.delete.check(options), op: "delete", key });
  }

  /**
   * Adds a safe integer to a key in a counter or linearizable bucket. The returned count is rounded beyond 2^53. In a
   * counter bucket, it may not yet include increments at other nodes.
   */
  async add(
    key: string,
    delta = 1,
    options?: CallOptions & Bounds & EditGuards & Omit<WriteOptions, "context">,
  ): Promise<number> {
    return this.#run({ ...OPTIONS.add.check(options), op: "add", key, delta });
  }

  /**
   * Edits a key in a map or linearizable bucket atomically, creating it if necessary, and returns the new value. A
   * condition that is not met causes a ConditionFailedError, and changes nothing.
   */
  async patch(key: string, edits: Edits, options?: CallOptions & EditGuards & WriteOptions): Promise<Value> {
    return this.#run({ ...OPTIONS.patch.check(options), op: "patch", key, edits, minimal: false });
  }

  /** Like `patch`, but returns nothing, which is much faster for a large map. */
  async patchMinimal(key: string, edits: Edits, options?: CallOptions & EditGuards & WriteOptions): Promise<void> {
    await this.#run({ ...OPTIONS.patch.check(options), op: "patch", key, edits, minimal: true });
  }

  /**
   * Reads a key, and replaces what was read with the result of `change`, which may run several times.
   *
   * The value keeps its content type, metadata and, without `ttlMs`, its expiry time. In a linearizable bucket,
   * this is an atomic compare-and-swap. In a map bucket, only the changed fields are written, and the update starts
   * over if the map was deleted or has expired. In the default mode, concurrent updates become siblings, which the
   * next read passes to the resolver. In an lww, redis or map bucket, it fails with an UnavailableError rather than
   * use a partial read.
   *
   * Numbers that `json()` has rounded, such as 64-bit IDs, are written back with their original digits. If `change`
   * moves one of several numbers that round to the same value, the update fails with a RangeError.
   */
  async update(
    key: string,
    change: (current: Value | undefined) => Data | Promise<Data>,
    options: CallOptions & Pick<WriteOptions, "ttlMs"> = {},
  ): Promise<Written> {
    const { ttlMs, signal } = OPTIONS.update.check(options);
    if (typeof change !== "function") throw new TypeError("the second argument of update must be a function");

    const call = this.#newCall([signal]);
    for (;;) {
      let read = await this.#routes.run(call, { op: "get", key, precedesPut: true });
      if (["lww", "redis", "map"].includes(read.partialMode ?? "")) {
        // The write would overwrite the data that this read lacks. Another node may reach a quorum.
        read = await this.#routes.strict().run(call, { op: "get", key });
      }
      if (read.partialMode) this.#onPartial?.(key);
      const old = this.#single(read.result);
      const { body, type } = encode(await change(old), old && [old]);
      const contentType = old?.contentType || type;
      const kept = { contentType, meta: old?.meta, ttlMs, expires: ttlMs ? undefined : old?.expires };
      const put = { ...kept, op: "put", key, value: body, context: read.context || NO_CONTEXT } as const;
      try {
        return (await this.#routes.run(call, put)).result;
      } catch (error) {
        // Longer pauses would let newer callers starve this one.
        if (error instanceof ConditionFailedError) call.resetBackoff();
        const isConflict = error instanceof StarlingError && !error.maybeApplied && [409, 412].includes(error.status);
        if (!isConflict || !(await call.pause())) throw error;
      }
    }
  }

  /**
   * Runs up to 1,000 operations, and returns what each single call would return.
   *
   * A batch is not atomic, and its operations run in no particular order. If any of them fails after its
   * retries, the error is a BatchError with the outcomes of all. With `minimal`, each patch returns undefined,
   * as `patchMinimal` does.
   */
  async batch<const Ops extends readonly Operation[], Minimal extends boolean = false>(
    operations: Ops,
    options: CallOptions & { minimal?: Minimal } = {},
  ): Promise<BatchResults<Ops, Minimal>> {
    const { signal, minimal } = OPTIONS.batch.check(options);
    const ops = [...operations].map(checkOperation);
    if (ops.length > 1000) throw new RangeError(`the batch has ${ops.length} operations; the limit is 1000`);
    const outcomes = await runBatch(this.#newCall([signal]), this.#routes, ops, minimal);
    const results = outcomes.map((outcome, i) => {
      if (outcome instanceof StarlingError) return outcome;
      const { result, partialMode } = outcome;
      if (partialMode) this.#onPartial?.(ops[i].key);
      if (!(result instanceof Value && result.siblings.length)) return result;
      try {
        return this.#resolve ? resolved(result, this.#resolve) : new SiblingsError(result);
      } catch (cause) {
        // Throwing the resolver's error would hide which writes were applied.
        return new StarlingError(`the resolver failed for key ${JSON.stringify(result.key)}: ${cause}`, { cause });
      }
    });
    if (!results.some((result) => result instanceof StarlingError)) return results as BatchResults<Ops, Minimal>;
    const writes = results.filter((_, i) => ops[i].op !== "get");
    const maybeApplied = writes.some((result) => !(result instanceof StarlingError) || result.maybeApplied);
    throw new BatchError(results, maybeApplied);
  }

  /**
   * Applies up to 100 operations on distinct keys at one instant, or applies none.
   *
   * All keys must be in linearizable buckets. A transaction that writes may have checks, but no gets. One that
   * has only gets and checks reads its keys at one instant. If one key is much busier than the others, write it
   * first.
   *
   * The results are as in `batch`. A check returns undefined, and so does a write that an earlier attempt has
   * applied if its result is no longer known. If a condition fails, the error is a ConditionFailedError whose
   * `failures` name each operation that has failed. Transactions that meet wait for each other.
   */
  async transact<const Ops extends readonly TransactionOperation[]>(
    operations: Ops,
    options: CallOptions & TransactionOptions = {},
  ): Promise<TransactionResults<Ops>> {
    const { signal, ...rest } = OPTIONS.transact.check(options);
    const results = await runTransaction(this.#newCall([signal]), this.#routes, [...operations], rest);
    return results as TransactionResults<Ops>;
  }

  /** Yields keys in byte order. A key that exists throughout appears once. Each page must start within the timeout. */
  keys(options: Omit<ListOptions, "fields"> = {}): Listing<string> {
    const plan = () => this.#planListing(OPTIONS.keys.check(options), false);
    return this.#iterate(options, plan, (page) => page.keys);
  }

  /** Like `keys`, but yields the values, each of which has its `key`. */
  values(options: ListOptions = {}): Listing<Value> {
    const plan = () => this.#planListing(OPTIONS.list.check(options), true);
    return this.#iterate(options, plan, (page) => this.#resolveValues(page));
  }

  /** Like `values`, but returns `limit` values and a cursor for the rest. Only the last page has fewer. */
  async page(options: ListOptions & { limit: number }): Promise<Page> {
    return this.#fillPage(options, () => this.#planListing(OPTIONS.list.check(options), true));
  }

  /**
   * Yields keys in no particular order, which is the fastest way to read a large bucket. A key that exists
   * throughout appears once. Each page must start within the timeout.
   */
  scanKeys(options: Omit<ScanOptions, "fields"> = {}): Listing<string> {
    const plan = () => this.#planScan(OPTIONS.scanKeys.check(options), false);
    return this.#iterate(options, plan, (page) => page.keys);
  }

  /** Like `scanKeys`, but yields the values, each of which has its `key`. */
  scanValues(options: ScanOptions = {}): Listing<Value> {
    const plan = () => this.#planScan(OPTIONS.scanValues.check(options), true);
    return this.#iterate(options, plan, (page) => this.#resolveValues(page));
  }

  /** Like `scanKeys`, but yields pages with the cursor to resume from. `fields` implies `values`. */
  scanPages(options: ScanOptions & { values?: boolean } = {}): Listing<ScanPage> {
    const plan = () => this.#planScan(OPTIONS.scanPages.check(options), !!(options.values || options.fields));
    return this.#iterate(options, plan, (page) => [{ ...page, values: [...this.#resolveValues(page)] }]);
  }

  /**
   * Yields the documents that an index selects, sorted by the fields that `equal` does not fix, and by key.
   *
   * A document that matches and does not change appears once. A query is not linearizable, so it cannot prove that a
   * value is unique. While the index is being built, a request is retried until the client's timeout, and then fails
   * with an UnavailableError.
   */
  query(index: string, options: QueryOptions = {}): Listing<Value> {
    const plan = () => this.#planQuery(index, OPTIONS.query.check(options), true);
    return this.#iterate(options, plan, (page) => this.#resolveValues(page));
  }

  /** Like `query`, but yields only the keys. */
  queryKeys(index: string, options: Omit<QueryOptions, "fields"> = {}): Listing<string> {
    const plan = () => this.#planQuery(index, OPTIONS.queryKeys.check(options), false);
    return this.#iterate(options, plan, (page) => page.keys);
  }

  /** Like `query`, but yields each response as a page. It can be short or empty without being the last. */
  queryPages(index: string, options: QueryOptions = {}): Listing<Page> {
    const plan = () => this.#planQuery(index, OPTIONS.query.check(options), true);
    return this.#iterate(options, plan, (page) => [
      { values: [...this.#resolveValues(page)], next: page.cursor, partial: page.partial },
    ]);
  }

  /** Like `query`, but returns `limit` values and a cursor for the rest. Only the last page has fewer. */
  async queryPage(index: string, options: QueryOptions & { limit: number }): Promise<Page> {
    return this.#fillPage(options, () => this.#planQuery(index, OPTIONS.query.check(options), true));
  }

  /** Counts the documents that `query` would yield. The count is exact unless its `estimated` is true. */
  async count(index: string, options: CountOptions = {}): Promise<Count> {
    const { signal } = OPTIONS.count.check(options);
    const request = this.#indexRequest(index, "count", { ...encodeRange(options), ...encodeSelection(options) });
    if (matchesNothing(options)) return { count: 0, estimated: false, partial: false };

    const { body } = await this.#newCall([signal]).send({ ...request, keys: 1 });
    return decoding(() => ({ partial: false, ...JSON.parse(fromUtf8(body)) }));
  }

  /** Returns the bucket's indexes, sorted by name, with the progress of their builds. */
  async indexes(options: CallOptions = {}): Promise<IndexStatus[]> {
    const { signal } = OPTIONS.call.check(options);
    const request = { method: "GET", path: this.#routes.path + "/indexes", params: {}, isAdmin: true };
    const { body } = await this.#newCall([signal]).send(request);
    return decoding(() => [...JSON.parse(fromUtf8(body)).indexes]);
  }

  /** Waits until an index is ready. It fails if the index is unknown, or with an UnavailableError after the timeout. */
  async waitForIndex(index: string, options: CallOptions & { timeoutMs?: number } = {}): Promise<void> {
    const { signal, timeoutMs = Infinity } = OPTIONS.waitForIndex.check(options);
    for (const deadline = now() + timeoutMs; ; await sleep(INDEX_POLL_INTERVAL, signal, this.#cluster.closed)) {
      const status = (await this.indexes({ signal })).find(({ name }) => name === index);
      if (!status) throw new StarlingError(`the bucket has no index "${index}"; pass indexes to declare()`);
      if (status.ready) return;
      if (now() >= deadline) {
        const nodes = status.nodes
          .filter((n) => n.state !== "ready")
          .map((n) => `; ${n.node} is ${n.state}${n.reason ? `, because ${n.reason}` : ""}`);
        throw new UnavailableError(
          `the index "${index}" is not ready, and ${Math.round(100 * status.progress)}% built${nodes.join("")}`,
        );
      }
    }
  }

  /**
   * Deletes the keys that start with a prefix, and returns their number, which a retry can make too low.
   *
   * End the prefix with your separator, because "user/42" also matches "user/420". The deletion is not
   * atomic, and is safe to repeat. It needs the list and delete permissions.
   */
  async deletePrefix(prefix: string, options: DeletePrefixOptions = {}): Promise<number> {
    const { after, before, signal } = OPTIONS.deletePrefix.check(options);
    encodeKey(prefix);
    // An empty bound would be ignored, and too many keys would be deleted.
    for (const bound of [after, before]) if (bound !== undefined) encodeKey(bound);

    const params = { ...this.#routes.params, prefix, after, before, confirm: this.name };
    const path = this.#routes.path + "/keys";
    const request = (cursor?: string) => ({ method: "DELETE", path, params: { ...params, cursor }, write: true });
    let total: number | undefined;
    try {
      for await (const { page } of fetchPages(this.#newSender([signal]), { request, pageSize: MAX_PAGE_SIZE })) {
        total = (total ?? 0) + page.count;
      }
    } catch (error) {
      if (error instanceof StarlingError && total !== undefined) error.maybeApplied = true; // An earlier page is done.
      throw error;
    }
    return total ?? 0;
  }

  /**
   * Yields the value of a key, or undefined, and then again after each change. Quick changes may be combined,
   * but the latest state is always delivered. The watch keeps retrying while the cluster is unavailable.
   * If its endpoint starts to lead to another cluster, it continues with the value there, which may be older.
   */
  watch(key: string, options: WatchOptions = {}): AsyncGenerator<Value | undefined, void> {
    return interruptible(options.signal, (signals) => this.#watch(key, options, signals));
  }

  /**
   * Follows the change feed of a bucket that has one. Every key that changes is yielded at least once, and
   * never goes back to an older state. After a failure, the feed resumes from its last checkpoint. It ends
   * with a CursorExpiredError if changes may have been missed.
   */
  changes(options: ChangesOptions = {}): AsyncGenerator<FeedEvent, void> {
    return interruptible(options.signal, (signals) => this.#changes(options, signals));
  }

  /**
   * Holds a lock on a key of a linearizable bucket while `work` runs. It is not available in browsers.
   *
   * `work` must stop when `lease.signal` aborts. If the lease was lost, the call fails with a LeaseLostError,
   * however `work` ended.
   */
  async lock<T>(key: string, work: (lease: Lease) => T | Promise<T>, options: LockOptions = {}): Promise<T> {
    if (typeof work !== "function")
      throw new TypeError("the second argument of lock must be a function, as in lock(key, work, options)");
    return new Lock(this.#cluster, this.#routes, key, OPTIONS.lock.check(options)).hold(work, options);
  }

  async *#watch(key: string, options: WatchOptions, signals: Signals): AsyncGenerator<Value | undefined> {
    const { waitMs = 30_000 } = OPTIONS.watch.check(options);
    if (!(waitMs >= 1 && waitMs <= 55_000)) throw new RangeError(`waitMs is ${waitMs}; must be 1 to 55000`);
    const cluster = this.#cluster;
    const scope: Scope = {};
    const call = new Call(cluster, signals, { timeout: Infinity, scope });

    for (let etag = UNKNOWN_ETAG; ;) {
      let state;
      try {
        state = await this.#routes.wait(call, key, etag, waitMs);
      } catch (error) {
        if (!(error instanceof StarlingError && hasProblem(error, "wrong-cluster"))) throw error;
        cluster.onRetry?.(error);

        // An ETag means nothing to another cluster. If the client has not moved, another endpoint may still work.
        if (scope.clusterId !== cluster.id) [scope.clusterId, etag] = [cluster.id, UNKNOWN_ETAG];
        else call.skipEndpoint();
        await call.pause();
        continue;
      }

      call.resetBackoff();
      if (!state) continue;

      // Waiting again with the same ETag would return at once, and spin.
      if (!state.etag || state.etag === etag)
        throw new StarlingError("the response has no new ETag; a proxy may remove ETag or If-None-Match");
      etag = state.etag;
      yield state.result && resolved(state.result, this.#resolve);
    }
  }

  async *#changes(options: ChangesOptions, signals: Signals): AsyncGenerator<FeedEvent> {
    const { prefix, since } = OPTIONS.changes.check(options);
    const call = new Call(this.#cluster, signals, { timeout: Infinity });
    const params = { prefix, conflicts: this.#routes.params.conflicts };
    for await (const event of follow(call, this.#routes.path + "/changes", params, since)) {
      yield event.type === "put" ? { ...event, value: resolved(event.value, this.#resolve) } : event;
    }
  }

  /** Returns a call with the client's default timeouts, which may therefore share a request. */
  #newCall(signals: Signals, scope?: Scope): Call {
    return new Call(this.#cluster, signals, { scope, sharer: this.#sharer });
  }

  async #run<C extends Command & CallOptions>(op: C): Promise<Results[C["op"]]> {
    const { result, partialMode } = await this.#routes.run(this.#newCall([op.signal]), op);
    if (partialMode) this.#onPartial?.(op.key);
    return result;
  }

  #single(value?: Value): Value | undefined {
    if (value?.siblings.length && !this.#resolve) throw new SiblingsError(value);
    return value && resolved(value, this.#resolve);
  }

  *#resolveValues(page: ScanPage): Generator<Value> {
    for (const value of page.values) yield resolved(value, this.#resolve);
  }

  /** Returns a function that sends all pages of one iteration to the same cluster. */
  #newSender(signals: Signals): Send {
    const scope: Scope = {};
    return (request) => this.#newCall(signals, scope).send(request);
  }

  /** `plan` runs when the iteration starts, so that the iterator reports invalid options. */
  #iterate<T>({ signal }: CallOptions, plan: () => Paging, itemsOf: (page: ScanPage) => Iterable<T>): Listing<T> {
    return newListing(signal, (signals) => readPages(this.#newSender(signals), plan()), itemsOf);
  }

  async #fillPage(options: CallOptions & { limit: number }, plan: () => Paging): Promise<Page> {
    if (options?.limit === undefined) {
      throw new RangeError("a page needs a limit; pass it among the options, as in { limit: 20 }");
    }

    const filled: Page = { values: [], partial: false };
    for await (const page of readPages(this.#newSender([options.signal]), plan())) {
      filled.values.push(...this.#resolveValues(page));
      filled.next = page.cursor;
      filled.partial = page.partial;
    }
    return filled;
  }

  /** Returns the parameters that listings and scans share. */
  #listingParams(options: ListOptions | ScanOptions, hasValues: boolean): Request["params"] {
    const { consistency, conflicts } = this.#routes.params;
    const values = hasValues ? "true" : undefined;
    return { prefix: options.prefix, values, consistency, conflicts, ...encodeSelection(options) };
  }

  #planListing(options: ListOptions, hasValues: boolean): Paging {
    const { prefix, after, before, reverse, limit, fields, allowPartial } = options;
    const params = { ...this.#listingParams(options, hasValues), after, before, reverse: reverse ? "true" : undefined };
    const isSmall = !!prefix && (limit ?? Infinity) <= MAX_HEDGED_LISTING;

    // A key cannot carry the mark of a partial result, so such a listing uses the node's cursors.
    const cursorParam = allowPartial ? "cursor" : reverse ? "before" : "after";

    // A cursor may come from a user of the application, so it must not widen the range.
    let { cursor } = options;
    const given = cursorParam !== "cursor" && params[cursorParam];
    if (given && !(cursor && encodeKey(cursor) < encodeKey(given) === !!reverse)) cursor = given;

    return {
      request: (at, size) => ({
        method: "GET",
        path: this.#routes.path + "/keys",
        params: { ...params, [cursorParam]: at, limit: String(size) },
        keys: isSmall ? 1 : 0,
      }),
      cursor,
      cursorsAreKeys: !allowPartial,
      limit,
      pageSize: MAX_PAGE_SIZE,
      firstPageSize: hasValues ? VALUES_PAGE_SIZE : undefined,
      hasValues,
      hasChosenFields: !!fields,
    };
  }

  #planScan(options: ScanOptions, hasValues: boolean): Paging {
    const { segments = 1, segment = segments === 1 ? 0 : NaN } = options;
    if (![segment, segments].every(Number.isInteger) || segment < 0 || segment >= segments || segments > MAX_SEGMENTS) {
      throw new RangeError(
        `segment is ${options.segment} and segments is ${segments}; ` +
          `must be whole numbers with 0 <= segment < segments <= ${MAX_SEGMENTS}`,
      );
    }

    const path = this.#routes.path + "/scan";
    const params = { ...this.#listingParams(options, hasValues), segment: String(segment), segments: String(segments) };
    return {
      request: (cursor, size) => ({ method: "GET", path, params: { ...params, cursor, limit: String(size) } }),
      cursor: options.cursor,
      pageSize: MAX_PAGE_SIZE,
      hasValues,
      hasChosenFields: !!options.fields,
    };
  }

  #planQuery(index: string, options: QueryOptions, hasValues: boolean): Paging {
    const { reverse, limit, pageSize = VALUES_PAGE_SIZE } = options;
    if (!Number.isInteger(pageSize) || pageSize < 1 || pageSize > MAX_PAGE_SIZE) {
      throw new RangeError(`pageSize is ${pageSize}; must be a whole number from 1 to ${MAX_PAGE_SIZE}`);
    }

    const members = {
      ...encodeRange(options),
      ...encodeSelection(options),
      reverse: reverse ? "true" : undefined,
      values: hasValues ? undefined : "false",
    };
    return {
      request: (at, size) => ({
        ...this.#indexRequest(index, "query", { ...members, limit: String(size), cursor: JSON.stringify(at) }),
        keys: size <= MAX_HEDGED_LISTING ? 1 : 0,
      }),
      cursor: options.cursor,
      limit,
      pageSize,
      hasValues,
      hasChosenFields: !!options.fields,
      matchesNothing: matchesNothing(options),
    };
  }

  /** Queries and counts are reads, and use POST only because a URL may be too short. */
  #indexRequest(index: string, operation: "query" | "count", members: Members): Request {
    checkName("index", index);
    const { consistency, conflicts } = this.#routes.params;
    return {
      method: "POST",
      path: `${this.#routes.path}/indexes/${index}/${operation}`,
      params: { consistency, conflicts },
      headers: { "content-type": "application/json" },
      body: toUtf8(encodeObject(members)),
      isPage: true,
    };
  }
}

function checkName(kind: string, name: string): void {
  if (typeof name !== "string" || !/^(?!\.\.?$)[\w.-]{1,255}$/.test(name)) {
    throw new RangeError(`${kind} name "${name}" must have 1 to 255 of A-Z a-z 0-9 . _ - and not be . or ..`);
  }
}

type MinimalResults = Omit<Results, "patch"> & { patch: undefined };

type BatchResults<Ops extends readonly Operation[], Minimal extends boolean> = {
  -readonly [I in keyof Ops]: (Minimal extends true ? MinimalResults : Results)[Ops[I]["op"]];
};

type TransactionResults<Ops extends readonly TransactionOperation[]> = {
  -readonly [I in keyof Ops]: (Results & { check: undefined })[Ops[I]["op"]] | undefined;
} & {
  /** Whether an earlier call or attempt has applied the transaction. The results are then the first ones. */
  readonly repeated: boolean;
};
