// The pages of listings, scans, queries and deletes by prefix.

import type { Request } from "./attempt.js";
import { decodeKey, fromUtf8 } from "./encoding.js";
import { decoding, StarlingError } from "./errors.js";
import { interruptible, type Signals } from "./signals.js";
import { CHOSEN_FIELDS_CONTEXT, type Value, type ValueDocument, valueFromDocument } from "./values.js";

/** The results of a listing, a scan or a query. It fetches pages as the iteration proceeds. */
export interface Listing<T> extends AsyncGenerator<T, void> {
  /** Whether a page so far, even an empty one, was read from too few owners. It is never unset. */
  readonly partial: boolean;
}

/** A part of a scan. It can be empty without being the last. */
export interface ScanPage {
  keys: string[];
  /** The values of `keys`, or an empty array if they were not requested. */
  values: Value[];
  /** Resumes the scan after this page, at any node. It is undefined once the scan is complete. */
  cursor?: string;
  /** Whether this or an earlier page was read from too few owners. */
  partial: boolean;
}

interface PageDocument {
  keys: ValueDocument[];
  count: number;
  complete: boolean;
  next?: string;
  next_base64?: string;
  cursor?: string;
  partial?: boolean;
}

/** How to request one page after another. */
export interface Paging {
  /** Returns the request for up to `size` keys at a cursor. */
  request(cursor: string | undefined, size: number): Request;
  /** The position of the first page. */
  cursor?: string | null;
  /** The cursors are keys instead of opaque tokens. */
  cursorsAreKeys?: boolean;
  /** The number of keys on all pages together. */
  limit?: number;
  pageSize: number;
  /** The default is `pageSize`. */
  firstPageSize?: number;
  hasValues?: boolean;
  hasChosenFields?: boolean;
  /** The result is one empty page, for which no request is needed. */
  matchesNothing?: boolean;
}

/** Sends a request with its retries, and returns the response. */
export type Send = (request: Request) => Promise<{ body: Uint8Array }>;

/** Yields the responses up to the limit. Only the last page of all has no cursor. */
export async function* fetchPages(send: Send, paging: Paging): AsyncGenerator<{ page: PageDocument; cursor?: string }> {
  const { limit, pageSize } = paging;
  let size = paging.firstPageSize ?? pageSize;
  if (limit !== undefined && !(Number.isInteger(limit) && limit >= 1)) {
    throw new RangeError(`limit is ${limit}; must be a whole number of at least 1`);
  }
  if (paging.matchesNothing) return yield { page: { keys: [], count: 0, complete: true } };

  const cursorOf = (page: PageDocument) =>
    paging.cursorsAreKeys ? decodeKey(page.next, page.next_base64) : page.cursor;
  for (let left = limit ?? Infinity, previous = paging.cursor || undefined; left > 0;) {
    // A cursor points after a whole page, so no page may exceed the limit.
    const request = paging.request(previous, Math.min(left, size));
    const { body } = await send({ ...request, isPage: true });
    const page: PageDocument = decoding(() => JSON.parse(fromUtf8(body)), request.write);
    const cursor = decoding(() => (page.complete ? undefined : cursorOf(page)), request.write);
    if (!page.complete && (!cursor || cursor === previous)) {
      throw new StarlingError("malformed response: the cursor did not advance", { maybeApplied: request.write });
    }

    yield { page, cursor };
    if (page.complete) return;
    previous = cursor;
    size = pageSize;
    if (limit) left -= page.keys.length;
  }
}

/** Like `fetchPages`, but decodes the keys and values. It does not resolve siblings. */
export async function* readPages(send: Send, paging: Paging): AsyncGenerator<ScanPage> {
  let partial = false;
  const decodeValue = (key: string, doc: ValueDocument) => {
    if (partial) doc.partial_read = "true";
    if (paging.hasChosenFields) doc.context = CHOSEN_FIELDS_CONTEXT;
    return valueFromDocument(key, doc);
  };

  for await (const { page, cursor } of fetchPages(send, paging)) {
    partial ||= !!page.partial;
    const keys = decoding(() => page.keys.map((doc) => decodeKey(doc.key, doc.key_base64)));
    const values = paging.hasValues ? decoding(() => keys.map((key, i) => decodeValue(key, page.keys[i]))) : [];
    yield { keys, values, cursor, partial };
  }
}

/** Returns an iterator over the items of all pages. */
export function newListing<T>(
  signal: AbortSignal | undefined,
  pages: (signals: Signals) => AsyncIterable<ScanPage>,
  itemsOf: (page: ScanPage) => Iterable<T>,
): Listing<T> {
  const items = interruptible(signal, async function* (signals) {
    for await (const page of pages(signals)) {
      listing.partial = page.partial;
      yield* itemsOf(page);
    }
  });
  const listing: AsyncGenerator<T, void> & { partial: boolean } = Object.assign(items, { partial: false });
  return listing;
}
