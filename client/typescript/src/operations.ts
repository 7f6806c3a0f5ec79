import type { Data, Value, Written } from "./values.js";

/** The name of a field of a map, or a list of nested names. Names may contain any characters. */
export type Path = string | readonly string[];

/** One edit of a map, for `Bucket.patch`. */
export class Edit {
  readonly #document: object;

  constructor(op: string, path: Path, fields = {}) {
    const names = [path].flat().map((name) => "/" + name.replaceAll("~", "~0").replaceAll("/", "~1"));
    this.#document = { op, path: names.join(""), ...fields };
  }

  toJSON(): object {
    return this.#document;
  }
}

/** An edit, a list of edits, or an object of the fields to change, in which null removes a field. */
export type Edits = Edit | readonly Edit[] | Record<string, unknown>;

/** Writes a field, and creates its parents if necessary. */
export const setField = (path: Path, value: unknown): Edit => new Edit("set", path, { value });
/** Removes a field and everything in it. The field need not exist. */
export const removeField = (path: Path): Edit => new Edit("remove", path);
/** Adds a member to a set, and creates the set if necessary. */
export const addToSet = (path: Path, member: unknown): Edit => new Edit("add-to-set", path, { value: member });
/** Removes a member from a set. The member need not exist. */
export const removeFromSet = (path: Path, member: unknown): Edit =>
  new Edit("remove-from-set", path, { value: member });
/** Adds a safe integer to a counter, which starts at 0. */
export const increment = (path: Path, delta = 1, bounds: Bounds = {}): Edit =>
  new Edit("increment", path, stepDocument(delta, bounds));
/** Makes a patch in a linearizable bucket fail unless a field equals the value, like the `test` of RFC 6902. */
export const requireField = (path: Path, value: unknown): Edit => new Edit("test", path, { value });
/** Like `requireField`, but the field must not exist. */
export const requireAbsent = (path: Path): Edit => new Edit("test-absent", path);

/** In a linearizable bucket, a step down past `min`, or up past `max`, causes a ConditionFailedError. */
export interface Bounds {
  min?: number;
  max?: number;
}

/** Returns the wire form of an increment. */
export function stepDocument(delta: number, { min, max }: Bounds): Bounds & { delta: number } {
  const check = (bound: number | undefined, name: string) => (bound === undefined ? bound : checkInteger(bound, name));
  return { delta: checkInteger(delta, "delta"), min: check(min, "min"), max: check(max, "max") };
}

/** Returns n, unless JavaScript may have rounded it or would round it in JSON. */
function checkInteger(n: number, name: string): number {
  if (!Number.isSafeInteger(n)) throw new RangeError(`${name} is ${n}; must be a whole number within ±(2^53 - 1)`);
  return n;
}

/** A single edit needs its list, or a node would store it as fields named "op" and "path". */
export const patchDocument = (edits: Edits): object => (edits instanceof Edit ? [edits] : edits);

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
  /** Up to 32 entries and 8 KiB that are stored with the value. Names are HTTP header names. */
  meta?: Readonly<Record<string, string>>;
}

/** Conditions need a linearizable bucket. One that is not met causes a ConditionFailedError. */
export interface Conditions {
  /** Write only if the key has this ETag, or any value for "*". */
  ifMatch?: string;
  /** Write only if the key has no value. */
  ifAbsent?: boolean;
}

/** An operation of a batch. Its fields are the arguments of the method that `op` names. */
export type Operation = { key: string } & (
  | { op: "get"; context?: string }
  | ({ op: "put"; value: Data } & PutOptions)
  | ({ op: "delete" } & Omit<WriteOptions, "ttlMs">)
  | ({ op: "add"; delta: number } & Bounds & Omit<WriteOptions, "context">)
  | ({ op: "patch"; edits: Edits } & WriteOptions)
);

/** The result of each kind of operation. */
export interface Results {
  get: Value | undefined;
  put: Written;
  delete: Written;
  add: number;
  patch: Value;
}

/** An operation with the options of all kinds, as it is passed inside this package. */
export type Command = Operation & PutOptions & Conditions & { expires?: Date; minimal?: boolean };

/** The result of an operation. Even an absent key has a context and an ETag. */
export interface Outcome<T = Results[keyof Results]> extends Written {
  result: T;
  /** The bucket's conflict mode, if fewer than R replicas responded to a read. */
  partialMode?: string;
}
