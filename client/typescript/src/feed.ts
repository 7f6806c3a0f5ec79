import { type Attempt, NDJSON, type Request } from "./attempt.js";
import { type Call, MAX_BACKOFF } from "./call.js";
import { now } from "./clock.js";
import { decodeKey } from "./encoding.js";
import { decoding, errorFor, StarlingError, UnavailableError } from "./errors.js";
import { encode, parseTime, type Value, valueFromDocument } from "./values.js";

const IDLE_TIMEOUT = 20_000; // A node sends a checkpoint at least every 5 seconds.

/** A position in a feed. */
export interface Checkpoint {
  type: "checkpoint";
  /** Covers all earlier events. Pass it as `since`, with the same prefix, to resume. */
  cursor: string;
  /** True until all existing keys have been delivered. */
  inSnapshot: boolean;
  /** Every write that a strict quorum acknowledged before this time has been delivered. */
  through?: Date;
  /** The age of the oldest change that the node knows of and has not delivered. */
  lagSeconds: number;
  /** The members whose changes cannot be read now. */
  unreachable: string[];
  /** Why a changed key cannot be read, which delays the changes after it. */
  blocked?: string;
}

/**
 * An event of a change feed. "delete" also reports an expiry, and `expired` is then true unless the
 * cluster no longer knows the cause. At "snapshot_start", a mirror must discard its keys.
 * The existing keys then follow, mixed with new changes, until "snapshot_end".
 */
export type FeedEvent =
  | { type: "put"; key: string; value: Value }
  | { type: "delete"; key: string; expired: boolean }
  | { type: "snapshot_start" | "snapshot_end" }
  | Checkpoint;

/** Follows a change feed over successive connections. */
export async function* follow(
  call: Call,
  path: string,
  params: Request["params"],
  since?: string,
): AsyncGenerator<FeedEvent> {
  const headers = { accept: NDJSON, "content-type": "application/json" };
  for (;;) {
    // The cursor is sent in the body, because it can be too long for a proxy's request line.
    const request = { method: "POST", path, params, headers, body: encode({ since }).body };
    const start = now();
    try {
      for await (const line of readLines(await call.openStream(request, IDLE_TIMEOUT))) {
        call.throwIfAborted();
        const event = decoding(() => decodeEvent(line));
        if (event?.type === "checkpoint") {
          since = event.cursor;
          // A node may send a checkpoint and fail at once, so the stream must have lasted.
          if (now() - start >= MAX_BACKOFF) call.resetBackoff();
        }
        if (event) yield event;
      }
    } catch (error) {
      if (!(error instanceof StarlingError && (await call.waitToRetry(error)))) throw error;
    }
  }
}

/** Yields complete lines. A feed has no regular end, so the end of the stream is an error. */
async function* readLines(stream: Attempt): AsyncGenerator<string> {
  try {
    for await (const lines of stream.readLines(IDLE_TIMEOUT)) yield* lines;
    throw new UnavailableError("the stream was cut off");
  } finally {
    stream.close();
  }
}

function decodeEvent(line: string): FeedEvent | undefined {
  const doc = JSON.parse(line);
  switch (doc.type) {
    case "put": {
      const key = decodeKey(doc.key, doc.key_base64);
      return { type: "put", key, value: valueFromDocument(key, doc) };
    }
    case "delete":
      return { type: "delete", key: decodeKey(doc.key, doc.key_base64), expired: doc.expired ?? false };
    case "checkpoint": {
      const { cursor, in_snapshot: inSnapshot = false, lag_seconds: lagSeconds, unreachable = [], blocked } = doc;
      if (!cursor) throw new TypeError("a checkpoint has no cursor");
      return {
        type: "checkpoint",
        cursor,
        inSnapshot,
        through: parseTime(doc.through),
        lagSeconds,
        unreachable,
        blocked,
      };
    }
    case "snapshot_start":
    case "snapshot_end":
      return { type: doc.type };
    case "error":
      throw errorFor(doc.error.status, doc.error);
    default:
      return undefined; // A later release may add types.
  }
}
