import type { Attempt, Request } from "./attempt.js";
import type { Call } from "./call.js";
import { encodeKey, formatDuration, fromUtf8, randomId, toJson, toUtf8 } from "./encoding.js";
import { decoding, hasProblem, type Problem, setOutcome, StarlingError, UnavailableError } from "./errors.js";
import { type Command, type Outcome, patchDocument, stepDocument } from "./operations.js";
import { encode, type ValueDocument, valueFromDocument, Version } from "./values.js";

export type ResultDocument = ValueDocument & { status: number; problem?: Problem };

type Result = Outcome | StarlingError;

/** What a batch needs from the routes of its bucket. */
interface Routes extends Pick<Request, "path" | "params"> {
  run(call: Call, op: Command): Promise<Outcome>;
}

/** The room for the operations of one request, each with its comma. By default, nginx accepts a body of 1 MiB. */
const MAX_BATCH_BYTES = (1 << 20) - '{"operations":[]}'.length;

/** Runs a batch, whose operations succeed, fail and are retried separately. Siblings are not resolved. */
export async function runBatch(
  call: Call,
  routes: Routes,
  ops: readonly Command[],
  minimal = false,
): Promise<Result[]> {
  const docs = ops.map((op) => encodeOperation(op));
  const sizes = docs.map((doc) => toUtf8(doc).length + 1);
  const results: Result[] = [];
  while (results.length < ops.length) {
    const start = results.length;
    let [end, size] = [start + 1, sizes[start]];
    while (end < ops.length && size + sizes[end] <= MAX_BATCH_BYTES) size += sizes[end++];

    if (start) call.forgetWrite();
    // Base64 makes a value longer, so some values fit only a single call. The keys "." and ".." have none.
    if (size > MAX_BATCH_BYTES && !/^\.\.?$/.test(ops[start].key)) {
      results.push(await runAlone(call, routes, ops[start], minimal));
    } else {
      results.push(...(await runRequest(call, routes, ops.slice(start, end), docs.slice(start, end), minimal)));
    }
  }
  return results;
}

async function runAlone(call: Call, routes: Routes, op: Command, minimal: boolean): Promise<Result> {
  try {
    return await routes.run(call, op.op === "patch" ? { ...op, minimal } : op);
  } catch (error) {
    call.throwIfAborted();
    if (error instanceof StarlingError) return error;
    throw error;
  }
}

/** Runs operations that fit one request. */
async function runRequest(
  call: Call,
  bucket: Routes,
  ops: readonly Command[],
  docs: readonly string[],
  minimal: boolean,
): Promise<Result[]> {
  const write = ops.some(({ op }) => op !== "get");
  const request: Request = {
    method: "POST",
    path: bucket.path + "/batch",
    params: { ...bucket.params },
    headers: { "content-type": "application/json", ...(minimal && { prefer: "return=minimal" }) },
    bucket: bucket.path,
    write,
    hasEdits: ops.some(({ op }) => op === "add" || op === "patch"),
    freshKeys: write && !ops.some((op) => op.idempotencyKey),
  };
  const results: Result[] = [];
  const unknown = new Set<number>(); // The writes that may have been applied.
  for (let pending = [...ops.keys()]; pending.length;) {
    let retry: number[] = [];
    request.body = toUtf8(`{"operations":[${pending.map((i) => docs[i]).join(",")}]}`);
    request.keys = pending.length;

    let lostAttempt: boolean;
    try {
      const { body, attempt } = await call.send(request);
      lostAttempt = call.maybeApplied;
      const stale = write && call.checkFreshness(attempt);
      decoding(() => {
        const received: ResultDocument[] = JSON.parse(fromUtf8(body)).results;
        pending.forEach((i, position) => {
          results[i] = (ops[i].op === "get" && stale) || decodeResult(attempt, ops[i], received[position]);
        });
      }, write);

      const errors = pending.map((i) => results[i]).filter((result) => result instanceof StarlingError);
      if (errors.some((error) => error.maybeApplied)) call.recordUnknownOutcome(attempt);
      if (errors.some((error) => hasProblem(error, "attempt-refused"))) call.recordRefusal(attempt, request);
      retry = pending.filter((i) => results[i] instanceof UnavailableError || wasOmitted(results[i]));
    } catch (error) {
      call.throwIfAborted();
      if (!(error instanceof StarlingError)) throw error;
      lostAttempt = call.maybeApplied;
      for (const i of pending) results[i] = new (error.constructor as typeof StarlingError)(error.message, error);
    }

    for (const i of pending) {
      const result = results[i];
      if (!(result instanceof StarlingError)) continue;
      if (ops[i].op !== "get" && (result.maybeApplied || lostAttempt)) unknown.add(i);
      setOutcome(result, unknown.has(i));
    }

    const unavailable = retry.map((i) => results[i]).find((result) => result instanceof UnavailableError);
    // Omitted operations are sent again at once, provided that at least one result fits in a response.
    const proceed = unavailable ? await call.waitToRetry(unavailable) : retry.length < pending.length;
    pending = proceed ? retry : [];
  }
  return results;
}

/** Reports whether an operation was not executed because the response had reached its size limit. */
function wasOmitted(result: unknown): boolean {
  return hasProblem(result, "batch-answer-too-large");
}

/** Returns the JSON of an operation. `extra` adds fields, or replaces them. */
export function encodeOperation(op: Command, extra: Record<string, unknown> = {}): string {
  const value = op.op === "put" ? encode(op.value) : undefined;
  return toJson({
    op: op.op,
    key_base64: btoa(encodeKey(op.key)),
    value_base64: value?.body.toBase64(),
    content_type: op.contentType || value?.type,
    meta: op.meta,
    ...(op.op === "add" && stepDocument(op.delta, op)),
    patch: op.op === "patch" ? patchDocument(op.edits) : undefined,
    ttl: formatDuration(op.ttlMs),
    initial_ttl: formatDuration(op.initialTtlMs),
    expires_at: op.expires?.toISOString(),
    context: op.context,
    if_match: op.ifMatch,
    if_none_match: op.ifAbsent ? "*" : undefined,
    idempotency_key: op.op === "get" ? undefined : op.idempotencyKey || randomId(),
    ...extra,
  });
}

export function decodeResult(attempt: Attempt, command: Command, doc: ResultDocument): Outcome | StarlingError {
  const { op, key, precedesPut } = command;
  const version = new Version(doc.context ?? "", doc.etag ?? "", BigInt(doc.fence ?? 0));
  const partialMode = doc.partial_read;
  const isAbsent = doc.status === 404 || (doc.status === 503 && precedesPut && partialMode === "siblings");
  if (isAbsent && op === "get") return { ...version, partialMode, result: undefined };
  if (doc.status >= 400) {
    const error = attempt.errorFor(doc.status, doc.problem, op !== "get");
    return Object.assign(error, { maybeApplied: op !== "get" && attempt.mayHaveApplied(error) });
  }
  if (doc.status === 204 && op === "patch") return { ...version, result: undefined };
  if (op === "put" || op === "delete") return { ...version, result: version };
  return { ...version, partialMode, result: op === "add" ? Number(doc.value) : valueFromDocument(key, doc) };
}
