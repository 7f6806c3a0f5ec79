// Conversions between text, bytes and the forms that HTTP needs.

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

export const toUtf8 = (text: string): Uint8Array => encoder.encode(text);
export const fromUtf8 = (bytes: Uint8Array): string => decoder.decode(bytes);

// Headers, btoa and atob use strings with one character for each byte.
export function toByteString(bytes: Uint8Array): string {
  let text = "";
  for (let i = 0; i < bytes.length; i += 8192) text += String.fromCharCode(...bytes.subarray(i, i + 8192));
  return text;
}
export const fromByteString = (text: string): Uint8Array =>
  new Uint8Array(text.length).map((_, i) => text.charCodeAt(i));

export function concat(chunks: Uint8Array[]): Uint8Array {
  const all = new Uint8Array(chunks.reduce((size, chunk) => size + chunk.length, 0));
  let offset = 0;
  for (const chunk of chunks) {
    all.set(chunk, offset);
    offset += chunk.length;
  }
  return all;
}

const hex = (byte: number) => byte.toString(16).padStart(2, "0");

export const randomId = (): string => Array.from(crypto.getRandomValues(new Uint8Array(16)), hex).join("");

export const formatDuration = (ms?: number): string | undefined =>
  ms === undefined ? undefined : `${Math.round(ms)}ms`;

// In a key that is not UTF-8, the bytes 0x80 to 0xff appear as the lone surrogates U+DC80 to U+DCFF. Every
// listed key is therefore a string, and can be passed back.
const ESCAPE = 0xdc00;

/** Returns the bytes of a key as a byte string. */
export function encodeKey(key: string): string {
  if (/[\u{d800}-\u{dc7f}\u{dd00}-\u{dfff}]/u.test(key)) throw new RangeError("the key has an unpaired surrogate");
  const bytes = key.replace(/([\u{dc80}-\u{dcff}])|[^\0-\x7f]/gu, (character, escaped) =>
    escaped ? String.fromCharCode(character.charCodeAt(0) - ESCAPE) : toByteString(toUtf8(character)),
  );
  if (!bytes || bytes.length > 1024)
    throw new RangeError(`the key or prefix is ${bytes.length} bytes long; must be 1 to 1024`);
  return bytes;
}

export function decodeKey(text?: string, base64?: string): string {
  if (text) return text;
  if (!base64) throw new TypeError("the key is missing");
  return atob(base64).replace(/[\x80-\xff]/g, (byte) => String.fromCharCode(ESCAPE + byte.charCodeAt(0)));
}

/** Encodes a key or a parameter for a URL. Slashes are escaped, so that "a/../b" is not normalized. */
export const percentEncode = (text: string): string =>
  encodeKey(text).replace(/[^\w.~-]/g, (byte) => "%" + hex(byte.charCodeAt(0)).toUpperCase());

/** Like JSON.stringify, but rejects the values that it would silently store as {} or null. */
export function toJson(data: unknown): string {
  return JSON.stringify(data, (_, value) => {
    const isLossy =
      typeof value === "number" ? !Number.isFinite(value) : value?.[Symbol.toStringTag] || typeof value === "function";
    if (isLossy) {
      const kind = typeof value === "number" ? value : value.constructor.name;
      throw new TypeError(`cannot store ${kind} as JSON; pass plain data, a string or a Uint8Array`);
    }
    return value;
  });
}
