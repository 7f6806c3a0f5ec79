// Listing the keys of a bucket, for the Buckets and Keys views.

import { fetchJSON } from './api.js';
import { fromBase64, fromText, isDotSegment, percentEncode, toBase64, toText } from './bytes.js';
import { h } from './dom.js';
import { formatBytes, formatCount, formatTime, truncate } from './text.js';

export const keysPerPage = 50;
const maxRequestsPerPage = 20;
// The summaries of a page stop once its values have had this many bytes.
const maxSummarizedBytes = 16 << 20;
const keysPerSummaryRequest = 10;
const previewLength = 60;

// isBrowsable reports whether name is a valid bucket name that a browser can put in a path.
export function isBrowsable(name) {
  return /^[A-Za-z0-9._-]{1,255}$/.test(name) && !isDotSegment(fromText(name));
}

// fetchKeys returns the next page of keys, and the cursor of the following page or null at the end.
// Keys, cursors, bounds and the prefix are bytes. A cursor replaces after, or before in reverse.
//
// A node returns short or empty pages where many keys were deleted, so fetchKeys continues until
// its page is full. It limits the number of requests, and can therefore return a cursor but no keys.
export async function fetchKeys(bucket, { prefix = [], after = [], before = [], reverse = false, cursor = [], signal }) {
  const keys = [];
  const start = reverse ? before : after;
  let next = cursor.length > 0 ? cursor : start;
  for (let i = 0; next && keys.length < keysPerPage && i < maxRequestsPerPage; i++) {
    const range = Object.entries({ prefix, after, before, [reverse ? 'before' : 'after']: next }).map(([name, bytes]) => (bytes.length > 0 ? `&${name}=${percentEncode(bytes)}` : '')).join('');
    const doc = await fetchJSON(`v1/buckets/${bucket}/keys?limit=${keysPerPage - keys.length}${range}${reverse ? '&reverse=true' : ''}`, { signal });
    keys.push(...doc.keys.map((k) => decode(k.key, k.key_base64)));
    next = doc.complete ? null : decode(doc.next, doc.next_base64);
  }
  return { keys, next };
}

// fetchPreviousCursor returns the cursor of the page that ends at range.cursor, by listing from
// there in the opposite direction. The first page has an empty cursor.
export async function fetchPreviousCursor(bucket, range) {
  const { keys, next } = await fetchKeys(bucket, { ...range, reverse: !range.reverse });
  return keys[keysPerPage - 1] ?? next ?? [];
}

function decode(text, base64) {
  return base64 === undefined ? fromText(text) : fromBase64(base64);
}

// renderKeyList renders keys as links. It then adds the size, the expiry and the start of each value,
// as far as the user may read them.
export function renderKeyList(bucket, keys, signal) {
  const summaries = keys.map(() => h('span', { class: 'key-summary' }));
  summarize(bucket, keys, summaries, signal).catch(() => {}); // The links are useful without summaries.
  return h('ul', null, keys.map((key, i) => h('li', null, renderKeyLink(bucket, key), summaries[i])));
}

// renderDocumentList is like renderKeyList for the results of a query, which include their values.
export function renderDocumentList(bucket, results) {
  return h('ul', null, results.map((result) => h('li', null, renderKeyLink(bucket, decode(result.key, result.key_base64)),
    h('span', { class: 'key-summary' }, renderSummary(result.expires_at, decodeValues(result))))));
}

function decodeValues(result) {
  return (result.siblings ?? [result]).map((v) => (v.encoding === 'base64' ? fromBase64(v.value) : fromText(v.value)));
}

function sumLengths(values) {
  return values.reduce((sum, value) => sum + value.length, 0);
}

async function summarize(bucket, keys, summaries, signal) {
  let total = 0;
  for (let start = 0; start < keys.length && total < maxSummarizedBytes; start += keysPerSummaryRequest) {
    const operations = keys.slice(start, start + keysPerSummaryRequest).map((key) => ({ op: 'get', key_base64: toBase64(key) }));
    const { results } = await fetchJSON(`v1/buckets/${bucket}/batch`, { method: 'POST', body: JSON.stringify({ operations }), signal });

    for (const [i, result] of results.entries()) {
      if (result.status >= 400) continue;
      const values = decodeValues(result);
      total += sumLengths(values);
      summaries[start + i].replaceChildren(...renderSummary(result.expires_at, values));
    }
  }
}

function renderSummary(expiry, values) {
  const text = values.length > 1 ? formatCount(values.length, 'sibling', 'siblings') : toText(values[0]) ?? 'binary data';
  return [
    h('span', null, formatBytes(sumLengths(values))),
    h('span', null, expiry ? `expires ${formatTime(expiry)}` : 'no expiry'),
    h('code', null, truncate(text.slice(0, 2 * previewLength).replace(/[\p{Cc}\p{Cf}\s]+/gu, ' '), previewLength))];
}

// renderKeyLink renders a key as a link to its page in the Keys view.
export function renderKeyLink(bucket, key) {
  return h('a', { class: 'key-name', href: `#/keys/${bucket}/${percentEncode(key)}`, title: toText(key) }, renderKey(key));
}

// renderKey shows invisible characters and outer spaces as code points. Otherwise, different keys
// would look alike, and a key could reverse the direction of its own text.
export function renderKey(key) {
  const text = toText(key);
  if (text === null) return [toBase64(key), h('span', { class: 'tag' }, 'base64')];
  return text.split(/([\p{Cc}\p{Cf}]|[^\S ]|^ | $)/u).map((part, i) => (
    i % 2 === 0 ? part : h('span', { class: 'code-point' }, `U+${part.codePointAt(0).toString(16).toUpperCase().padStart(4, '0')}`)));
}

export function renderEmpty(...content) {
  return h('p', { class: 'empty' }, content);
}

// renderFailure shows an error, and offers to call retry unless that would fail in the same way.
export function renderFailure(summary, error, retry) {
  return h('div', { class: 'pager' }, h('p', { class: 'refusal', role: 'alert' }, `${summary}: ${error.message}`),
    error.status !== 400 && error.status !== 403 && h('button', { type: 'button', class: 'retry', onclick: retry }, 'Try again'));
}
