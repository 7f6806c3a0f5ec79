// Checks of the options of a call. JavaScript would ignore a misspelled condition, and so make another write.

import { NOT_DATA } from "./encoding.js";
import { checkContext } from "./values.js";

/** The type of every option of this package, apart from those that have several. */
const TYPES: Record<string, string> = {};
for (const [type, names] of Object.entries({
  number: "ttlMs initialTtlMs waitMs timeoutMs attemptTimeoutMs maxConnections limit pageSize segment segments",
  boolean: "ifAbsent minimal reverse values allowPartial sloppy hedging sharing discovery",
  function: "resolve onPartial onRetry fetch",
  object: "meta",
  Array: "equal fields where",
  string:
    "context ifMatch idempotencyKey contentType prefix after before cursor since owner conflicts consistency zone",
})) {
  for (const name of names.split(" ")) TYPES[name] = type;
}

/** The options that restrict a write, with what the caller can pass if it has no value for one. */
const GUARDS: Record<string, string> = {
  ifMatch: "pass an ETag, or use ifAbsent: true for a key that had no value",
  context: "pass a context, or NO_CONTEXT to put a key that had no value",
  min: "pass a number",
  max: "pass a number",
  after: "pass a key",
  before: "pass a key",
};

/** The options of one method. */
export class Options {
  readonly #names: ReadonlySet<string>;

  /** @param isWrite The method writes, so an undefined guard is an error rather than an omitted option. */
  constructor(
    private readonly method: string,
    names: string,
    private readonly isWrite = false,
  ) {
    this.#names = new Set(names.split(" "));
  }

  /** Returns the options. Throws a TypeError if one is unknown or has the wrong type. */
  check<T extends object | undefined>(options: T): T {
    // An AbortController has a signal, so it is a valid set of options.
    if (options === undefined || kindOf(options) === "AbortController") return options;
    if (NOT_DATA in Object(options)) throw new TypeError((options as Record<symbol, string>)[NOT_DATA]);
    if (kindOf(options) !== "object") {
      throw new TypeError(`the options of ${this.method} must be an object, not ${kindOf(options)}; ${this.#list()}`);
    }

    for (const name in options) {
      const value: unknown = (options as Record<string, unknown>)[name];
      if (!this.#names.has(name)) throw new TypeError(`${this.method} has no option "${name}"; ${this.#list()}`);

      if (value === undefined || (value === null && name === "cursor")) {
        if (!this.isWrite || !(name in GUARDS)) continue;
        if ((options as { ifAbsent?: unknown }).ifAbsent) continue; // The write cannot replace anything.
        throw new TypeError(`${name} is undefined, so ${this.method} would ignore it; ${GUARDS[name]}, or omit it`);
      }
      if (name in TYPES && kindOf(value) !== TYPES[name]) {
        throw new TypeError(`the option ${name} has type ${kindOf(value)}; must be of type ${TYPES[name]}`);
      }
      if (name === "context") checkContext(value);
    }
    return options;
  }

  #list(): string {
    return `its options are ${[...this.#names].join(", ")}`;
  }
}

/** Like typeof, but tells plain objects from null and from objects such as arrays, sets and signals. */
export function kindOf(value: unknown): string {
  if (typeof value !== "object") return typeof value;
  const tag = Object.prototype.toString.call(value).slice("[object ".length, -1);
  return tag === "Object" || tag === "Null" ? tag.toLowerCase() : tag;
}
