import { fromByteString, fromUtf8, isBytes, NOT_DATA, toUtf8, tryFromUtf8 } from "./encoding.js";
import { StarlingError } from "./errors.js";
import { toRestoredJson } from "./numbers.js";
import type { Head } from "./transport.js";

/** The context that covers no writes. A put with it becomes a sibling of any existing value. */
export const NO_CONTEXT = "none";
/** A node sends no context with chosen fields, but a put with an empty context would replace the whole document. */
export const CHOSEN_FIELDS_CONTEXT = "(chosen fields)";
export const META_HEADER = "x-starling-meta-";
export const PARTIAL_HEADER = "starling-partial-read";

/** What can be stored. Bytes are stored as they are, a string as UTF-8 text, and the rest as JSON. */
export type Data = Uint8Array | string | number | bigint | boolean | object;

/** The version of a key after a put or a delete. */
export interface Written {
  /** Identifies the writes that the call has seen. A write with it replaces exactly those. */
  readonly context: string;
  /** The version, for use as `ifMatch`. It is empty in a listing, and after a delete or a patch. */
  readonly etag: string;
  /** The fencing token in a linearizable bucket. It is 0 elsewhere, and in listings. */
  readonly fence: bigint;
}

/** A Written that JSON.stringify accepts. It would throw at the bigint, although the write has succeeded. */
export class Version implements Written {
  constructor(
    readonly context: string,
    readonly etag: string,
    readonly fence: bigint,
  ) {}

  toJSON(): object {
    return { ...this, fence: String(this.fence) };
  }
}

/** The result of reading a key. */
export class Value implements Written {
  readonly key: string = "";
  /** A value with chosen fields has a placeholder instead of a context, which every call rejects. */
  readonly context: string = "";
  readonly etag: string = "";
  readonly fence: bigint = 0n;
  readonly contentType: string = "";
  /** The metadata, with names in lower case. */
  readonly meta: Readonly<Record<string, string>> = {};
  /** The time of the write by a node's clock, to within a second. */
  readonly modified?: Date;
  /** The expiry time, if the value has a TTL. */
  readonly expires?: Date;
  /** The concurrent values, oldest first, if there are several. */
  readonly siblings: readonly Value[] = [];
  /**
   * Whether fewer than R replicas responded, so that acknowledged writes may be missing. In a listing, a scan or a
   * query, it is true from the first partial page on.
   */
  readonly partial: boolean = false;
  readonly #data?: Uint8Array;

  constructor(data: Uint8Array | undefined, fields: Partial<Omit<Value, "bytes" | "text" | "json" | "toJSON">>) {
    this.#data = data;
    Object.assign(this, fields);
  }

  /** Returns the content. Throws a SiblingsError if the key has siblings that no resolver has merged. */
  bytes(): Uint8Array {
    if (!this.#data) throw new SiblingsError(this);
    return this.#data;
  }

  /** Returns the content, decoded as UTF-8. */
  text(): string {
    return fromUtf8(this.bytes());
  }

  /** Returns the content, parsed as JSON. The type is not checked, and integers beyond 2^53 are rounded. */
  json<T = unknown>(): T {
    return JSON.parse(this.text());
  }

  /**
   * Returns the form that JSON.stringify and console.log show: the fields, with `fence` as a string, and the content.
   * That is in `text`, or in `base64` if it is not UTF-8. To send only the document, pass `json()` instead.
   */
  toJSON(): object {
    const { key, fence, ...fields } = this;
    const text = this.#data && tryFromUtf8(this.#data);
    const content = this.#data && (text === undefined ? { base64: this.#data.toBase64() } : { text });
    return { key, ...content, ...fields, fence: String(fence) };
  }

  /** @internal */
  [Symbol.for("nodejs.util.inspect.custom")](): object {
    return this.toJSON();
  }

  /** @internal */
  get [NOT_DATA](): string {
    return "cannot store a Value inside a document; pass its json() or text()";
  }
}

/** A key has concurrent values, and the bucket handle has no resolver. */
export class SiblingsError extends StarlingError {
  override name = "SiblingsError" as const;
  readonly siblings: readonly Value[];
  /** A put with this context replaces all of the siblings. */
  readonly context: string;

  constructor({ key, siblings, context }: Value) {
    super(`key ${JSON.stringify(key)} has ${siblings.length} siblings; pass resolve to bucket() to merge them`);
    this.siblings = siblings;
    this.context = context;
  }
}

/** Merges siblings, which it receives oldest first. It returns one of them, or new content. */
export type Resolver = (siblings: readonly Value[]) => Value | Data;

/** A resolver that keeps the sibling written last by the nodes' clocks, and loses the others. */
export const latest = (siblings: readonly Value[]): Value => siblings[siblings.length - 1];

/** Merges the siblings of a value, if it has any and there is a resolver. */
export function resolved(value: Value, resolve?: Resolver): Value {
  const { siblings, etag, partial } = value;
  if (!siblings.length || !resolve) return value;
  const merged = resolve(siblings);
  const chosen = merged instanceof Value ? merged : undefined;
  // The merge must not expire before any of its parts would have.
  const last = Math.max(...siblings.map((sibling) => sibling.expires?.getTime() ?? Infinity));
  const expires = chosen?.expires ?? (last < Infinity ? new Date(last) : undefined);
  return new Value(chosen?.bytes() ?? encode(merged, siblings).body, {
    ...(chosen ?? latest(siblings)),
    expires,
    etag,
    siblings,
    partial,
  });
}

/** Throws a TypeError for the context of a value with chosen fields. */
export function checkContext(context: unknown): void {
  if (context !== CHOSEN_FIELDS_CONTEXT) return;
  throw new TypeError(
    "a value with chosen fields has no context, and cannot be written back; " +
      "get the whole value, or use update() or patch()",
  );
}

/** Returns the bytes and the default content type of data. Numbers that come from `originals` keep their digits. */
export function encode(data: Data, originals: readonly Value[] = []): { body: Uint8Array; type: string } {
  if (data == null)
    throw new TypeError(`the value is ${data}; return the new value from the callback, or use delete()`);
  if (data instanceof Value) {
    checkContext(data.context);
    return { body: data.bytes(), type: data.contentType };
  }
  // The bytes are copied, because all attempts must be equal even if the caller reuses its buffer.
  if (isBytes(data)) return { body: new Uint8Array(data), type: "application/octet-stream" };
  if (typeof data === "string") return { body: toUtf8(data), type: "text/plain; charset=utf-8" };

  const texts = originals.map((value) => value.text());
  return { body: toUtf8(toRestoredJson(data, texts)), type: "application/json" };
}

/** The JSON form that siblings, listings, batches and feeds share. */
export interface ValueDocument {
  key?: string;
  key_base64?: string;
  context: string;
  etag?: string;
  fence?: string;
  partial_read?: string;
  siblings?: ValueDocument[];
  dot?: string;
  value: string;
  encoding: string;
  content_type: string;
  meta?: Record<string, string>;
  modified: string;
  expires_at?: string;
}

export const parseTime = (text?: string | null): Date | undefined => (text ? new Date(text) : undefined);

export function valueFromDocument(key: string, doc: ValueDocument): Value {
  const { context, partial_read } = doc;
  const version = { key, context, etag: doc.etag ?? "", fence: BigInt(doc.fence ?? 0), partial: !!partial_read };
  if (doc.siblings) {
    doc.siblings.sort((a, b) => (a.modified + a.dot < b.modified + b.dot ? -1 : 1));
    const siblings = doc.siblings.map((sibling) => valueFromDocument(key, { ...sibling, context, partial_read }));
    return new Value(undefined, { ...version, siblings });
  }
  if (doc.value === undefined) throw new TypeError("the value is missing");
  return new Value(doc.encoding === "base64" ? Uint8Array.fromBase64(doc.value) : toUtf8(doc.value), {
    ...version,
    contentType: doc.content_type,
    meta: doc.meta ?? {},
    modified: parseTime(doc.modified),
    expires: parseTime(doc.expires_at),
  });
}

export function writtenFromHeaders(headers: Head["headers"]): Written {
  const context = headers.get("x-starling-context");
  if (context === undefined) throw new TypeError("the header X-Starling-Context is missing");
  return new Version(context, headers.get("etag") ?? "", BigInt(headers.get("starling-fence") ?? 0));
}

export function valueFromResponse(key: string, status: number, headers: Head["headers"], body: Uint8Array): Value {
  const version = writtenFromHeaders(headers);
  const partial_read = headers.get(PARTIAL_HEADER);
  if (status === 300)
    return valueFromDocument(key, { ...JSON.parse(fromUtf8(body)), etag: version.etag, partial_read });

  const meta = [];
  for (const [name, value] of headers) {
    if (name.startsWith(META_HEADER)) meta.push([name.slice(META_HEADER.length), fromUtf8(fromByteString(value))]);
  }

  return new Value(body, {
    key,
    context: version.context,
    etag: version.etag,
    fence: version.fence,
    partial: !!partial_read,
    contentType: headers.get("content-type") ?? "",
    meta: Object.fromEntries(meta),
    modified: parseTime(headers.get("last-modified")),
    expires: parseTime(headers.get("starling-expires-at")),
  });
}
