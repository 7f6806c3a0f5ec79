// The wire form of queries, filters and chosen fields. The functions return JSON texts.

import { toJson } from "./encoding.js";
import { type Path, toPointer } from "./operations.js";
import { type Bound, encodeScalar, type Operator, type Scalar } from "./scalars.js";

/**
 * Compares a field with a value, as in `["price", "<", 10]`. The field may also be a JSON Pointer. An array satisfies
 * a condition if one of its members does, and "!=" holds for a missing field.
 */
export type Condition = readonly [field: Path, operator: Operator, value: Scalar];

/** The result of `anyOf`. */
export class AnyOf {
  // A private member keeps a plain object from passing the type check as an AnyOf.
  declare private readonly brand: never;

  constructor(readonly values: readonly Scalar[]) {}
}

/**
 * Returns a first element for `equal` that matches any of up to 200 values. The results are merged in the order of
 * the remaining fields. Without values, it matches nothing.
 */
export function anyOf(values: Iterable<Scalar> & object): AnyOf {
  if (typeof values !== "object")
    throw new TypeError(`the argument of anyOf has type ${typeof values}; must be a list`);
  return new AnyOf([...values]);
}

/** The entries of an index that a query or a count selects. */
export interface IndexRange {
  /**
   * The values of the index's leading fields. The first may be the result of `anyOf`. A field that holds an array or
   * a set matches if one of its members does.
   */
  equal?: readonly (Scalar | AnyOf)[];
  /** The bounds apply to the first field that `equal` does not fix, which must then have their type. */
  gt?: Bound;
  gte?: Bound;
  lt?: Bound;
  lte?: Bound;
  /** Unless empty, the same field must be a string that starts with this text. It cannot be combined with bounds. */
  prefix?: string;
}

/** The options that listings, scans and queries share. */
export interface Selection {
  /**
   * Reduces each value and each sibling to a JSON object with only these fields, up to 32 of them. A field may also
   * be a JSON Pointer. Such a value has no context, so it cannot be written back over the whole document.
   */
  fields?: readonly Path[];
  /** Up to 8 conditions that a JSON object must all satisfy. If one sibling does, all siblings are returned. */
  where?: readonly Condition[];
  /**
   * If too few owners respond, return what the others have instead of failing. The property `partial` of the
   * iterator, of its pages and of its values then becomes true.
   */
  allowPartial?: boolean;
}

/** The number of documents that a query selects. */
export interface Count {
  /** The number is exact unless `estimated` is true. */
  count: number;
  estimated: boolean;
  /** Whether some partition was counted at too few owners. */
  partial: boolean;
}

/** An index, and how far the members have built it. The fields are named as in the HTTP API. */
export interface IndexStatus {
  name: string;
  /** The JSON Pointers of the index. */
  fields: string[];
  /** Whether enough members are ready and reachable for a query at quorum consistency. */
  ready: boolean;
  /** The mean progress of the members that have responded, from 0 to 1. */
  progress: number;
  /** About how many keys have a value that the index cannot hold, such as one that is not JSON. Absent if none. */
  skipped_keys?: number;
  nodes: {
    node: string;
    state: "building" | "paused" | "ready" | "unreachable";
    /** Why the index is paused. */
    reason?: string;
    progress: number;
    keys_read: number;
    disk_bytes: number;
    skipped_keys?: number;
  }[];
}

/** The JSON texts of the members of an object. Those that are undefined are omitted. */
export type Members = Record<string, string | undefined>;

/** Reports whether the first field has no alternatives, which a node would reject. */
export const matchesNothing = ({ equal }: IndexRange): boolean =>
  equal?.[0] instanceof AnyOf && !equal[0].values.length;

export function encodeRange(range: IndexRange): Members {
  // Unlike map, Array.from also visits the holes of an array.
  const equal = Array.from(range.equal ?? [], (value, i) =>
    i === 0 && value instanceof AnyOf
      ? encodeArray(value.values.map((alternative) => encodeScalar("a value of anyOf", alternative)))
      : encodeScalar(`equal[${i}]`, value),
  );

  const members: Members = { equal: encodeArray(equal), prefix: range.prefix ? toJson(range.prefix) : undefined };
  for (const name of ["gt", "gte", "lt", "lte"] as const) {
    if (range[name] !== undefined) members[name] = encodeScalar(name, range[name]);
  }
  return members;
}

/** The result is the same in the body of a query and in the parameters of a listing or a scan. */
export function encodeSelection({ fields, where, allowPartial }: Selection): Members {
  return {
    fields: fields && JSON.stringify(fields.map(fieldPointer)),
    where: where?.length ? encodeArray(where.map(encodeCondition)) : undefined,
    partial: allowPartial ? "true" : undefined,
  };
}

export function encodeObject(members: Members): string {
  const defined = Object.entries(members).filter(([, text]) => text !== undefined);
  return `{${defined.map(([name, text]) => `"${name}":${text}`).join(",")}}`;
}

const encodeArray = (texts: string[]) => `[${texts.join(",")}]`;

/** Unlike an edit, a read accepts a JSON Pointer, because indexes are declared with those. */
const fieldPointer = (field: Path) => (typeof field === "string" && field.startsWith("/") ? field : toPointer(field));

function encodeCondition(condition: Condition): string {
  if (!Array.isArray(condition) || condition.length !== 3) {
    throw new TypeError('where must be a list of conditions, such as [["price", "<", 10]]');
  }

  const [field, operator, value] = condition;
  const pointer = fieldPointer(field);
  const text = encodeScalar(`the value for ${pointer}`, value);
  return encodeArray([JSON.stringify(pointer), JSON.stringify(operator), text]);
}
