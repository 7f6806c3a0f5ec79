// Conversions between text, bytes and the forms that HTTP needs.

import { builtinModule } from "./runtime.js";

// Jest's jsdom environment has no TextEncoder.
const codecs = "TextEncoder" in globalThis ? globalThis : builtinModule<typeof globalThis>("node:util")!;

const encoder = new codecs.TextEncoder();
const decoder = new codecs.TextDecoder("utf-8", { ignoreBOM: true });
const strictDecoder = new codecs.TextDecoder("utf-8", { ignoreBOM: true, fatal: true });

/** Unlike instanceof, this recognizes the arrays of another realm, such as a Buffer under jsdom. */
export const isBytes = (data: unknown): data is Uint8Array =>
  ArrayBuffer.isView(data) && (data as Uint8Array)[Symbol.toStringTag] === "Uint8Array";

export const toUtf8 = (text: string): Uint8Array => encoder.encode(text);
export const fromUtf8 = (bytes: Uint8Array): string => decoder.decode(bytes);

/** Returns undefined if the bytes are not valid UTF-8. */
export function tryFromUtf8(bytes: Uint8Array): string | undefined {
  try {
    return strictDecoder.decode(bytes);
  } catch {
    return undefined;
  }
}

// Headers and keys are handled as strings with one character for each byte.
const toByteString = (bytes: Uint8Array): string => bytes.reduce((text, byte) => text + String.fromCharCode(byte), "");

export function fromByteString(text: string): Uint8Array {
  const bytes = new Uint8Array(text.length);
  for (let i = 0; i < text.length; i++) bytes[i] = text.charCodeAt(i);
  return bytes;
}

export const toHeaderValue = (text: string): string => (/^[ -~]*$/.test(text) ? text : toByteString(toUtf8(text)));

/** Returns the value as a node would read it. Node.js would report a mistake as a network error. */
export function checkHeader(name: string, value: string): string {
  if (!/^[\w!#$%&'*+.^`|~-]+$/.test(name) || /[\0-\x08\n-\x1f\x7f]/.test(value)) {
    throw new TypeError(`header ${JSON.stringify(name)} has an invalid name, or a control character in its value`);
  }
  return toHeaderValue(String(value).replace(/^[ \t]+|[ \t]+$/g, ""));
}

export function concat(chunks: Uint8Array[]): Uint8Array {
  const all = new Uint8Array(chunks.reduce((size, chunk) => size + chunk.length, 0));
  let offset = 0;
  for (const chunk of chunks) {
    all.set(chunk, offset);
    offset += chunk.length;
  }
  return all;
}

// An application's tests may replace randomUUID with a constant, which would turn each write into a retry.
const random = builtinModule<Crypto>("node:crypto") ?? crypto;
const randomUUID = random.randomUUID?.bind(random);

// randomUUID is much faster, but a page that is served without TLS lacks it.
export const randomId = (): string => randomUUID?.() ?? crypto.getRandomValues(new Uint8Array(16)).toHex();

export const formatDuration = (ms?: number): string | undefined =>
  ms === undefined ? undefined : `${Math.round(ms)}ms`;

// In a key that is not UTF-8, the bytes 0x80 to 0xff appear as the lone surrogates U+DC80 to U+DCFF. Every
// listed key is therefore a string, and can be passed back.
const ESCAPE = 0xdc00;

/** Returns the bytes of a key as a byte string. */
export function encodeKey(key: string): string {
  const bytes = encodeText(key);
  if (!bytes || bytes.length > 1280)
    throw new RangeError(`the key or prefix is ${bytes.length} bytes long; must be 1 to 1280`);
  return bytes;
}

/** Like `encodeKey`, but allows any length, which a cursor or a filter needs. */
export function encodeText(key: string): string {
  if (typeof key !== "string") throw new TypeError(`the key or prefix has type ${typeof key}; must be a string`);
  if (/[\u{d800}-\u{dc7f}\u{dd00}-\u{dfff}]/u.test(key)) throw new RangeError("the key has an unpaired surrogate");
  return key.replace(/([\u{dc80}-\u{dcff}])|[^\0-\x7f]/gu, (character, escaped) =>
    escaped ? String.fromCharCode(character.charCodeAt(0) - ESCAPE) : toByteString(toUtf8(character)),
  );
}

export function decodeKey(text?: string, base64?: string): string {
  if (text) return text;
  if (!base64) throw new TypeError("the key is missing");
  return atob(base64).replace(/[\x80-\xff]/g, (byte) => String.fromCharCode(ESCAPE + byte.charCodeAt(0)));
}

/** Encodes a key or a parameter for a URL. Slashes are escaped, so that "a/../b" is not normalized. */
export const percentEncode = (text: string, encode = encodeKey): string =>
  typeof text === "string" && /^[\w.~-]{1,1280}$/.test(text)
    ? text
    : encode(text).replace(/[^\w.~-]/g, (byte) => "%" + byte.charCodeAt(0).toString(16).padStart(2, "0").toUpperCase());

/** An object of this package that must not become a part of a document has this property, which gives the reason. */
export const NOT_DATA = Symbol.for("starling.notData");

/** A number that is sent with all its digits: a bigint, or a result of `JSON.rawJSON` such as "0.10". */
export type Exact = bigint | { readonly rawJSON: string };

/**
 * Encodes a value, an edit, a condition or a bound. Unlike JSON.stringify, it accepts a bigint, and rejects the values
 * that would silently be stored as something else. `wrapExact` receives the text of each {@link Exact}.
 */
export function toJson(data: unknown, wrapExact: (text: string) => unknown = JSON.rawJSON): string {
  return JSON.stringify(data, function (name, value) {
    const original = this[name]; // The value is the result of its toJSON.
    if (original?.[NOT_DATA]) throw new TypeError(original[NOT_DATA]);
    if (typeof value === "bigint") return wrapExact(String(value));
    if (JSON.isRawJSON(value)) return wrapExact(value.rawJSON);

    // An invalid Date would become null, and a year outside this range has a sign and would sort wrongly.
    if (original instanceof Date && (value === null || /^[+-]\d{6}-/.test(value))) {
      throw new RangeError(`cannot store the Date ${original}; it must be valid, and in the years 0 to 9999`);
    }

    const isLossy =
      typeof value === "number" ? !Number.isFinite(value) : value?.[Symbol.toStringTag] || typeof value === "function";
    if (isLossy || isBytes(original) || value instanceof Error || value instanceof RegExp) {
      const kind = typeof value === "number" ? value : original.constructor.name;
      throw new TypeError(`cannot store ${kind} as JSON; pass plain data, a string or a Uint8Array`);
    }
    return value;
  });
}
