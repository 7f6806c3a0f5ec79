import { type Exact, NOT_DATA } from "./encoding.js";
import { kindOf, Options } from "./options.js";
import { checkNumber, encodeScalar, type Operator, type Scalar } from "./scalars.js";
import { type Data, Value, type Written } from "./values.js";

/**
 * The name of a field of a map, or a list of nested names. Names may contain any characters, but a name that starts
 * with a slash needs the list, because it looks like a JSON Pointer.
 */
export type Path = string | readonly string[];

/** One edit of a map, for `Bucket.patch`. */
export class Edit {
  /** @internal */
  readonly document: object;
  /** @internal This is an own property, so that a spread copies it. */
  readonly [NOT_DATA] =
    "an edit such as increment() cannot be a value, an option, or a part of an object of fields; " +
    'pass patch() a list of edits, as in [setField("title", "New"), increment("likes")]';
  // A private member keeps a plain object from passing the type check as an Edit.
  declare private readonly brand: never;

  constructor(op: string, path: Path, fields = {}) {
    rejectPointer(path);
    this.document = { op, path: toPointer(path), ...fields };
  }
}

function rejectPointer(path: Path): void {
  if (typeof path === "string" && path.startsWith("/")) {
    const names = JSON.stringify(path.slice(1).split("/"));
    throw new RangeError(
      `the path "${path}" starts with a slash, but edits do not take JSON Pointers; pass a list of names, ` +
        `as in ${names}, or ["${path}"] if the slash belongs to the name`,
    );
  }
}

/** Returns the JSON Pointer for a name or a list of nested names. */
export function toPointer(path: Path): string {
  const names = [path].flat();
  if (!names.every((name) => typeof name === "string")) {
    throw new TypeError(`the path ${JSON.stringify(path)} must be the name of a field, or a list of such strings`);
  }
  return names.map((name) => "/" + name.replaceAll("~", "~0").replaceAll("/", "~1")).join("");
}

/** An edit, a list of edits, or an object of the fields to change, in which null removes a field. */
export type Edits = Edit | readonly Edit[] | Record<string, unknown>;

const BOUNDS = new Options("increment", "min max", true);

/** Writes a field, and creates its parents if necessary. */
export const setField = (path: Path, value: unknown): Edit => new Edit("set", path, { value });
/** Removes a field and everything in it. The field need not exist. */
export const removeField = (path: Path): Edit => new Edit("remove", path);
/** Adds a member to a set, and creates the set if necessary. */
export const addToSet = (path: Path, member: unknown): Edit => new Edit("add-to-set", path, { value: member });
/** Removes a member from a set. The member need not exist. */
export const removeFromSet = (path: Path, member: unknown): Edit =>
  new Edit("remove-from-set", path, { value: member });
/**
 * Adds to a counter, which starts at 0. In a map bucket, `delta` must be a 64-bit integer. A linearizable bucket adds
 * any number exactly, so that 0.1 + 0.2 is 0.3.
 */
export function increment(path: Path, delta: number | Exact = 1, bounds: Bounds<number | Exact> = {}): Edit {
  const step = { delta, ...BOUNDS.check(bounds) };
  for (const [name, n] of Object.entries(step)) {
    if (typeof n === "number") checkNumber(name, n);
    else if (typeof n !== "bigint" && !JSON.isRawJSON(n)) {
      throw new TypeError(`${name} has type ${kindOf(n)}; must be a number, a bigint or a result of JSON.rawJSON`);
    }
  }
  return new Edit("increment", path, step);
}
/** Makes a patch in a linearizable bucket fail unless a field equals the value, like the `test` of RFC 6902. */
export const requireField = (path: Path, value: unknown): Edit => new Edit("test", path, { value });
/** Like `requireField`, but compares a field exactly as a filter does, as in `requireThat("stock", ">=", 3)`. */
export function requireThat(path: Path, operator: Operator, value: Scalar): Edit {
  encodeScalar("the value of requireThat", value); // Reject what a filter would reject.
  return new Edit("test", path, { operator, value });
}
/** Like `requireField`, but the field must not exist. */
export const requireAbsent = (path: Path): Edit => new Edit("test-absent", path);

/** In a linearizable bucket, a step down past `min`, or up past `max`, causes a ConditionFailedError. */
export interface Bounds<N = number> {
  min?: N;
  max?: N;
}

/** Returns the wire form of the operation add. */
export function stepDocument(delta: number, { min, max }: Bounds): Bounds & { delta: number } {
  const check = (bound: number | undefined, name: string) => (bound === undefined ? bound : checkInteger(bound, name));
  return { delta: checkInteger(delta, "delta"), min: check(min, "min"), max: check(max, "max") };
}

/** Returns n, unless JavaScript may have rounded it or would round it in JSON. */
function checkInteger(n: number, name: string): number {
  if (typeof n !== "number") throw new TypeError(`${name} has type ${kindOf(n)}; must be a number`);
  if (!Number.isSafeInteger(n)) throw new RangeError(`${name} is ${n}; must be a whole number within ±(2^53 - 1)`);
  return n;
}

/** Returns the wire form of a patch: a list of operations, or a merge patch (RFC 7386). */
export function patchDocument(edits: Edits): object {
  if (edits instanceof Edit) return [edits.document];
  if (kindOf(edits) === "object" && !(edits instanceof Value)) return edits;
  if (Array.isArray(edits) && edits.every((edit) => edit instanceof Edit)) return edits.map((edit) => edit.document);

  const found = Array.isArray(edits) ? "a list with something other than an edit" : `of type ${kindOf(edits)}`;
  throw new TypeError(
    `the patch is ${found}; pass an object of the fields to change, or a list of edits such as setField() and ` +
      "increment(). To store a list in a field, use setField()",
  );
}

export interface WriteOptions {
  /** The time until the key expires. The default is the bucket's. */
  ttlMs?: number;
  /** Replace or remove only what this context covers. In a linearizable bucket, it is a condition. */
  context?: string;
  /** Identifies the write across calls, for 30 minutes or 64 linearizable writes. Retries need none. */
  idempotencyKey?: string;
}

export interface PutOptions extends WriteOptions {
  /** Stored with the value. The default follows from the type of the value. */
  contentType?: string;
  /** Up to 32 entries and 2 KiB that are stored with the value. Names are HTTP header names. */
  meta?: Readonly<Record<string, string>>;
}

/** Conditions need a linearizable bucket. One that is not met causes a ConditionFailedError. */
export interface Conditions {
  /** Write only if the key has this ETag, or any value for "*". */
  ifMatch?: string;
  /** Write only if the key has no value. */
  ifAbsent?: boolean;
}

/** The options of `add` and `patch` that depend on whether the key exists. They need a linearizable bucket. */
export interface EditGuards extends Pick<Conditions, "ifMatch"> {
  /** Replaces `ttlMs`, and applies only if the call creates the key. An existing key keeps its expiry. */
  initialTtlMs?: number;
}

/** An operation of a batch. Its fields are the arguments of the method that `op` names. */
export type Operation = { key: string } & (
  | { op: "get"; context?: string }
  | ({ op: "put"; value: Data } & PutOptions & Conditions)
  | ({ op: "delete" } & Omit<WriteOptions, "ttlMs"> & Pick<Conditions, "ifMatch">)
  | ({ op: "add"; delta: number } & Bounds & EditGuards & Omit<WriteOptions, "context">)
  | ({ op: "patch"; edits: Edits } & EditGuards & WriteOptions)
);

/** The result of each kind of operation. */
export interface Results {
  get: Value | undefined;
  put: Written;
  delete: Written;
  add: number;
  patch: Value;
}

/** The options of each kind of operation. */
export const OPTIONS_OF = {
  get: "context",
  put: "ttlMs context idempotencyKey contentType meta ifMatch ifAbsent",
  delete: "context idempotencyKey ifMatch",
  add: "min max ttlMs initialTtlMs idempotencyKey ifMatch",
  patch: "ttlMs initialTtlMs context idempotencyKey ifMatch",
};

const ARGUMENTS_OF = {
  get: "op key",
  put: "op key value",
  delete: "op key",
  add: "op key delta",
  patch: "op key edits",
};

const BATCH_FIELDS = new Map<unknown, Options>();
for (const op of ["get", "put", "delete", "add", "patch"] as const) {
  BATCH_FIELDS.set(op, new Options(`the operation ${op}`, `${ARGUMENTS_OF[op]} ${OPTIONS_OF[op]}`, op !== "get"));
}

/** Returns an operation of a batch. Throws a TypeError if it has a field that its kind would ignore. */
export function checkOperation(operation: Operation): Operation {
  const fields = BATCH_FIELDS.get(operation?.op);
  if (fields) return fields.check(operation);
  throw new TypeError(`an operation has the op ${operation?.op}; must be ${[...BATCH_FIELDS.keys()].join(", ")}`);
}

/** An operation with the options of all kinds, as it is passed inside this package. */
export type Command = Operation &
  PutOptions &
  Conditions &
  EditGuards & { expires?: Date; minimal?: boolean; precedesPut?: boolean };

/** The result of an operation. Even an absent key has a context and an ETag. */
export interface Outcome<T = Results[keyof Results]> extends Written {
  result: T;
  /** The bucket's conflict mode, if fewer than R replicas responded to a read. */
  partialMode?: string;
}
