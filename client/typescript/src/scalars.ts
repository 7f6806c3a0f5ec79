// The values with which queries, filters and edits compare a field.

import { type Exact, toJson } from "./encoding.js";
import { kindOf } from "./options.js";

/** One end of a range. A Date stands for its ISO string, as in a stored document. */
export type Bound = string | number | Exact | Date;

/** A value with which a field is compared. Numbers are compared exactly, so an integer beyond 2^53 needs a bigint. */
export type Scalar = Bound | boolean | null;

/** "prefix" takes a string, and "exists" takes true or false. */
export type Operator = "=" | "!=" | "<" | "<=" | ">" | ">=" | "prefix" | "exists";

const SCALAR_KINDS = new Set(["string", "number", "bigint", "boolean", "Date", "null"]);

/** Returns the JSON text of a value. `name` says where the caller has passed it. */
export function encodeScalar(name: string, value: unknown): string {
  if (typeof value === "number") checkNumber(name, value);
  if (SCALAR_KINDS.has(kindOf(value)) || JSON.isRawJSON(value)) return toJson(value);
  throw new TypeError(`${name} has type ${kindOf(value)}; must be a string, number, bigint, boolean, Date or null`);
}

/** Throws a RangeError for a number that is not finite, or that JavaScript may have rounded. */
export function checkNumber(name: string, value: number): void {
  if (!Number.isFinite(value)) throw new RangeError(`${name} is ${value}; must be a finite number`);
  if (Math.abs(value) > Number.MAX_SAFE_INTEGER) {
    throw new RangeError(`${name} is ${value}, which JavaScript may have rounded; pass a bigint`);
  }
}
