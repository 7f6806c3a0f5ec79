/** An error response from a node, in the format of RFC 9457. */
export interface Problem {
  /** A stable identifier, such as "/problems/value-too-large". */
  type: string;
  status: number;
  detail: string;
  maybe_applied?: boolean;
  applied?: boolean;
  /** The number of replicas that had to respond, if a quorum was not reached. */
  required?: number;
  /** The ETag and the fencing token of the value that failed a condition. */
  etag?: string;
  fence?: string;
  /** The test or bound that has stopped a patch or an increment. `index` counts the edits from 0. */
  condition?: { index: number; kind: "test" | "test-absent" | "min" | "max"; path: string };
  failures?: FailedOperation[];
}

/** An operation for which a transaction was refused. `index` counts the operations from 0. */
export interface FailedOperation extends Pick<Problem, "type" | "detail" | "etag" | "fence" | "condition"> {
  index: number;
}

interface Details {
  maybeApplied?: boolean;
  status?: number;
  problem?: Problem;
  cause?: unknown;
}

/** A call failed. Invalid arguments cause a TypeError or a RangeError instead, and send nothing. */
export class StarlingError extends Error {
  override name = "StarlingError";
  /** Whether the write may have taken effect, or may still do so. */
  maybeApplied: boolean;
  /** Whether the write has certainly taken effect, and only its result is lost. `maybeApplied` is then true too. */
  readonly applied: boolean;
  /** The HTTP status of the last error response, or 0 if there was none. */
  readonly status: number;
  readonly problem?: Problem;

  constructor(message: string, details: Details = {}) {
    super(message, details);
    this.maybeApplied = details.maybeApplied ?? false;
    this.applied = details.problem?.applied === true;
    this.status = details.status ?? 0;
    this.problem = details.problem;
  }
}

/** No node completed the call before its timeout. */
export class UnavailableError extends StarlingError {
  override name = "UnavailableError" as const;
}

/** The client was closed before or during the call. */
export class ClosedError extends StarlingError {
  override name = "ClosedError" as const;
}

/** The credentials could not be obtained, were rejected (401), or lack a permission (403). */
export class AccessError extends StarlingError {
  override name = "AccessError" as const;
}

/** The condition of a write was not met, and no attempt was applied. */
export class ConditionFailedError extends StarlingError {
  override name = "ConditionFailedError" as const;

  /** The operations of a transaction whose conditions have failed. */
  get failures(): FailedOperation[] {
    return this.problem?.failures ?? [];
  }
}

/** A change feed cannot continue without missing changes. Start over without a cursor. */
export class CursorExpiredError extends StarlingError {
  override name = "CursorExpiredError" as const;
}

/**
 * The write would grow a bucket that has reached its quota. The client does not retry it. If `maybeApplied` is true, an
 * earlier attempt may have stored the value.
 */
export class QuotaExceededError extends StarlingError {
  override name = "QuotaExceededError" as const;
}

/** Another client held the lock for as long as the caller was willing to wait. */
export class LockedError extends StarlingError {
  override name = "LockedError" as const;
}

/** A lease expired, was broken, or could not be renewed in time. */
export class LeaseLostError extends StarlingError {
  override name = "LeaseLostError" as const;
}

/** Some operations of a batch failed. */
export class BatchError extends StarlingError {
  override name = "BatchError" as const;
  /** The result or the StarlingError of each operation. */
  readonly results: readonly unknown[];

  constructor(results: readonly unknown[], maybeApplied: boolean) {
    const errors = results.filter((result) => result instanceof StarlingError);
    super(`${errors.length} of ${results.length} operations failed; the first: ${errors[0].message}`, { maybeApplied });
    this.results = results;
  }
}

/** Returns the error for a response. There is no problem if the response came from a proxy. */
export function errorFor(status: number, problem?: Problem, write = false): StarlingError {
  let Kind = StarlingError;
  if ([429, 502, 503, 504].includes(status)) Kind = UnavailableError;
  else if (problem?.type === "/problems/attempt-refused") Kind = UnavailableError;
  else if (problem?.type === "/problems/hedge-refused") Kind = UnavailableError;
  else if (status === 401 || status === 403) Kind = AccessError;
  else if (problem?.type === "/problems/condition-failed") Kind = ConditionFailedError;
  else if (problem?.type === "/problems/cursor-expired") Kind = CursorExpiredError;
  else if (problem?.type === "/problems/quota-exceeded") Kind = QuotaExceededError;
  // A node says so if its 503 or 507 leaves the outcome unknown. A proxy cannot know.
  const unknown = problem ? (problem.maybe_applied ?? [500, 502, 504].includes(status)) : status >= 500;
  const detail = problem?.detail ?? "The response is not from a Starling node.";
  const note = problem?.applied ? " (the write was applied; do not repeat it)" : "";
  return new Kind(`${detail} (HTTP ${status})${note}`, { status, problem, maybeApplied: write && unknown });
}

/**
 * Records whether any attempt of a write may have been applied. The message then says so too, because a node describes
 * only its own attempt, and may have said that nothing was written.
 */
export function setOutcome(error: StarlingError, maybeApplied: boolean): void {
  // A failed condition proves that the earlier attempts were not applied either.
  error.maybeApplied = maybeApplied && !(error instanceof ConditionFailedError);

  const attempt = /nothing was /i.test(error.message) ? "but an earlier attempt" : "an attempt";
  const note = ` (${attempt} may have been applied)`;
  if (error.maybeApplied && !error.applied && !error.message.endsWith(note)) error.message += note;
}

/** Reports whether the error is a node's response with the named problem type. */
export function hasProblem(error: unknown, name: string): boolean {
  return error instanceof StarlingError && error.problem?.type === `/problems/${name}`;
}

/** Reports a malformed response as a StarlingError. A TypeError would mean that nothing was sent. */
export function decoding<T>(decode: () => T, write = false): T {
  try {
    return decode();
  } catch (cause) {
    if (cause instanceof StarlingError) throw cause;
    throw new StarlingError(`malformed response: ${cause}`, { cause, maybeApplied: write });
  }
}
