/**
 * A client for the Starling key-value store, for Node.js, Deno, Bun and browsers. It guarantees the following:
 *
 * 1. All attempts of a write carry the same idempotency key, so the write is applied once.
 * 2. `StarlingError.maybeApplied` is false only if no attempt can have been applied.
 * 3. Siblings are merged by the bucket's resolver, or cause a `SiblingsError`.
 * 4. Keys reach the server byte for byte.
 * 5. Once a write has succeeded, none of its other attempts can undo a later write.
 *
 * @module
 */

export type {
  Bucket,
  BucketOptions,
  BucketProperties,
  CallOptions,
  ChangesOptions,
  CountOptions,
  DeletePrefixOptions,
  ListOptions,
  Mode,
  Page,
  QueryOptions,
  ScanOptions,
  WatchOptions,
} from "./bucket.js";
export { Client, type ClientOptions } from "./client.js";
export {
  AccessError,
  BatchError,
  ClosedError,
  ConditionFailedError,
  CursorExpiredError,
  LeaseLostError,
  LockedError,
  type Problem,
  QuotaExceededError,
  StarlingError,
  UnavailableError,
} from "./errors.js";
export type { Exact } from "./encoding.js";
export type { Checkpoint, FeedEvent } from "./feed.js";
export type { Stats } from "./hedging.js";
export type { Lease, LockOptions } from "./lease.js";
export {
  addToSet,
  increment,
  removeField,
  removeFromSet,
  requireAbsent,
  requireField,
  requireThat,
  setField,
} from "./operations.js";
export type {
  Bounds,
  Conditions,
  Edit,
  EditGuards,
  Edits,
  Operation,
  Path,
  PutOptions,
  Results,
  WriteOptions,
} from "./operations.js";
export type { Listing, ScanPage } from "./paging.js";
export { anyOf } from "./query.js";
export type { AnyOf, Condition, Count, IndexRange, IndexStatus, Selection } from "./query.js";
export type { Bound, Operator, Scalar } from "./scalars.js";
export { type Data, latest, NO_CONTEXT, type Resolver, SiblingsError, Value, type Written } from "./values.js";
export type { FailedOperation } from "./errors.js";
export type { Check, TransactionOperation, TransactionOptions } from "./transaction.js";
