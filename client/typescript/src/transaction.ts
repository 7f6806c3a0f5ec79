import type { Request } from "./attempt.js";
import { decodeResult, encodeOperation, type ResultDocument } from "./batch.js";
import type { Call } from "./call.js";
import { fromUtf8, randomId, toUtf8 } from "./encoding.js";
import { decoding, StarlingError } from "./errors.js";
import { checkOperation, type Command, type Edits, type Operation, patchDocument } from "./operations.js";
import { Options } from "./options.js";

/** A condition of a transaction on a key that it does not write. */
export interface Check {
  op: "check";
  key: string;
  /** The ETag that the key must have, or "*" for any value. */
  ifMatch?: string;
  ifAbsent?: boolean;
  /** Edits that only test fields of the value. */
  tests?: Edits;
}

/** An operation of a transaction. It is in the bucket of the transaction, unless it names another. */
export type TransactionOperation = (Operation | Check) & { bucket?: string };

export interface TransactionOptions {
  /** Makes the transaction take effect once for 30 minutes, however often it is sent. */
  idempotencyKey?: string;
  /** Makes each patch return undefined. */
  minimal?: boolean;
}

const MAX_OPERATIONS = 100;
const CHECK_FIELDS = new Options("a check", "op key ifMatch ifAbsent tests", true);

function encode({ bucket, ...op }: TransactionOperation): string {
  const extra = { bucket, idempotency_key: undefined };
  if (op.op === "check") {
    const { tests, ...conditions } = CHECK_FIELDS.check(op);
    const patch = tests === undefined ? undefined : patchDocument(tests);
    return encodeOperation({ ...conditions, op: "delete" }, { ...extra, op: "check", patch });
  }

  const command: Command = checkOperation(op);
  if (command.idempotencyKey) throw new TypeError("an operation has an idempotencyKey; pass it to transact instead");
  return encodeOperation(command, extra);
}

/** Runs a transaction, and returns the result of each operation. */
export async function runTransaction(
  call: Call,
  bucket: Pick<Request, "path" | "params">,
  ops: readonly TransactionOperation[],
  { idempotencyKey, minimal }: TransactionOptions,
): Promise<unknown[]> {
  if (ops.length < 1 || ops.length > MAX_OPERATIONS) {
    throw new RangeError(`the transaction has ${ops.length} operations; it needs 1 to ${MAX_OPERATIONS}`);
  }

  const write = ops.some(({ op }) => op !== "get" && op !== "check");
  const { body, attempt } = await call.send({
    method: "POST",
    path: bucket.path + "/transaction",
    params: { conflicts: bucket.params.conflicts },
    headers: {
      "content-type": "application/json",
      ...(minimal && { prefer: "return=minimal" }),
      ...(write && { "idempotency-key": idempotencyKey || randomId() }),
    },
    body: toUtf8(`{"operations":[${ops.map(encode).join(",")}]}`),
    bucket: bucket.path,
    keys: 1,
    write,
    hasEdits: write,
    freshKeys: write && !idempotencyKey,
  });

  return decoding(() => {
    const { results, repeated = false } = JSON.parse(fromUtf8(body)) as {
      results: ResultDocument[];
      repeated?: boolean;
    };
    const known = ops.map((op, i) => {
      if (op.op === "check") return undefined;

      // The transaction has taken effect, so an error can only mean that a result is no longer known.
      const outcome = decodeResult(attempt, op, results[i]);
      return outcome instanceof StarlingError ? undefined : outcome.result;
    });
    return Object.defineProperty(known, "repeated", { value: repeated });
  }, write);
}
