// Lossless conversions between the bytes of keys and values and their displayed or typed forms.

const encoder = new TextEncoder();
const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

export function fromText(text) {
  return encoder.encode(text);
}

// toText decodes UTF-8, or returns null if the bytes are not valid UTF-8.
export function toText(bytes) {
  try {
    return decoder.decode(bytes);
  } catch {
    return null;
  }
}

// isEditable reports whether text survives a round trip through a text field, which converts CR to
// LF and hides control characters.
export function isEditable(text) {
  // eslint-disable-next-line no-control-regex
  return text !== null && !/[\u0000-\u0008\u000b-\u001f\u007f]/.test(text);
}

export function toBase64(bytes) {
  let binary = '';
  const step = 0x8000; // a call takes a limited number of arguments
  for (let i = 0; i < bytes.length; i += step) {
    binary += String.fromCharCode(...bytes.subarray(i, i + step));
  }
  return btoa(binary);
}

// fromBase64 decodes base64, ignoring whitespace. It returns null for invalid input.
export function fromBase64(text) {
  try {
    return Uint8Array.from(atob(text), (c) => c.charCodeAt(0));
  } catch {
    return null;
  }
}

// percentEncode encodes bytes as one path segment. Slashes are encoded too, because browsers
// resolve ".." between slashes.
export function percentEncode(bytes) {
  let path = '';
  for (const b of bytes) {
    const c = String.fromCharCode(b);
    path += /[A-Za-z0-9._~-]/.test(c) ? c : `%${b.toString(16).toUpperCase().padStart(2, '0')}`;
  }
  return path;
}

// percentDecode decodes a path segment, or returns null if its encoding is invalid.
export function percentDecode(text) {
  const out = [];
  const raw = fromText(text);
  for (let i = 0; i < raw.length; i++) {
    if (raw[i] !== 0x25) {
      out.push(raw[i]);
      continue;
    }
    const hex = String.fromCharCode(...raw.subarray(i + 1, i + 3));
    if (!/^[0-9A-Fa-f]{2}$/.test(hex)) return null;
    out.push(parseInt(hex, 16));
    i += 2;
  }
  return Uint8Array.from(out);
}

// isDotSegment reports whether a segment is "." or "..", which browsers remove from a path even
// when it is encoded.
export function isDotSegment(bytes) {
  const text = toText(bytes);
  return text === '.' || text === '..';
}
