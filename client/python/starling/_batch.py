"""Running a batch, whose operations succeed, fail and are retried separately."""

from __future__ import annotations

import copy
import json
from collections.abc import Mapping, Sequence
from typing import Any

from ._attempt import Request
from ._call import Call
from ._errors import ConditionFailedError, StarlingError, UnavailableError, decoding, error_for
from ._operations import Add, Delete, Get, Operation, Patch, Put, operation_document, patch_document
from ._routes import Routes, written
from ._values import Written, encode, value_from_document, value_from_response

# The room for the operations of one request, each with its comma. By default, nginx accepts a body of 1 MiB.
MAX_BATCH_BYTES = (1 << 20) - len('{"operations":[]}')


async def run_batch(
    call: Call, routes: Routes, request: Request, ops: Sequence[Operation]
) -> tuple[list[Any], list[str]]:
    """Return the result or the StarlingError of each operation, and the keys of the partial reads.

    Siblings are not resolved.
    """
    docs = [encode(operation_document(op))[0] for op in ops]
    if any(op.bucket for op in ops):
        raise ValueError("an operation has a bucket, but only a transaction can span buckets")

    results: list[Any] = []
    partial: list[str] = []
    while (start := len(results)) < len(ops):
        op, end, size = ops[start], start + 1, len(docs[start]) + 1
        while end < len(ops) and size + len(docs[end]) + 1 <= MAX_BATCH_BYTES:
            size += len(docs[end]) + 1
            end += 1

        if size > MAX_BATCH_BYTES and isinstance(op, (Put, Patch)):
            results.append(await _run_alone(call, routes, op, minimal="prefer" in request.headers))
        else:
            results += await _run_request(call, request, ops[start:end], docs[start:end], partial)
        call.forget_write()
    return results, partial


async def _run_alone(call: Call, routes: Routes, op: Put | Patch, *, minimal: bool) -> Any:
    """Run an operation as a single call. Base64 makes a value longer, so some values fit only such a call."""
    options = {name: value for name, value in vars(op).items() if name not in ("key", "value", "edits", "bucket")}
    try:
        if isinstance(op, Put):
            return written(await routes.write(call, "PUT", op.key, op.value, **options))

        response = await routes.write(call, "PATCH", op.key, patch_document(op.edits), minimal=minimal, **options)
        with decoding(write=True):
            return None if minimal else value_from_response(op.key, *response)
    except StarlingError as error:
        return error


async def _run_request(
    call: Call, request: Request, ops: Sequence[Operation], docs: Sequence[bytes], partial: list[str]
) -> list[Any]:
    """Run operations that fit one request, and add the keys of the partial reads to `partial`."""
    request.write = not all(isinstance(op, Get) for op in ops)
    request.fresh_keys = request.write and all(isinstance(op, Get) or not op.idempotency_key for op in ops)
    request.has_edits = any(isinstance(op, (Add, Patch)) for op in ops)
    results: list[Any] = [None] * len(ops)
    unknown: set[int] = set()  # The writes that may have been applied.
    pending = list(range(len(ops)))
    while pending:
        request.body = b'{"operations":[' + b",".join(docs[i] for i in pending) + b"]}"
        request.operations = len(pending)
        try:
            response = await call.send(request)
            stale = request.write and call.check_freshness()
            with decoding(write=request.write):
                for i, doc in zip(pending, json.loads(response.body)["results"], strict=True):
                    if stale and isinstance(ops[i], Get):
                        results[i] = stale
                        continue

                    results[i] = decode_result(ops[i], doc)
                    if isinstance(results[i], StarlingError) and not isinstance(ops[i], Get):
                        results[i].maybe_applied = call.last.may_have_applied(results[i])
                    if "partial_read" in doc:
                        partial.append(ops[i].key)
            retry = [
                i for i in pending if isinstance(results[i], UnavailableError) or _was_omitted(results[i])
            ]
        except StarlingError as error:
            for i in pending:
                results[i] = copy.copy(error)
            retry = []
        for i in pending:
            if isinstance(result := results[i], StarlingError):
                if not isinstance(ops[i], Get) and (result.maybe_applied or call.maybe_applied):
                    unknown.add(i)
                result.maybe_applied = i in unknown and not isinstance(result, ConditionFailedError)
        call.record_operation_errors([results[i] for i in retry])
        if unavailable := [i for i in retry if not _was_omitted(results[i])]:
            if not await call.wait_to_retry(results[unavailable[0]]):
                break
        elif retry == pending:
            break  # Not even one result fits in a response.
        pending = retry
    return results


def _was_omitted(result: Any) -> bool:
    """Report whether an operation was not executed because the response had reached its size limit."""
    return (
        isinstance(result, StarlingError) and result.problem.get("type") == "/problems/batch-answer-too-large"
    )


def decode_result(op: Operation, doc: Mapping[str, Any]) -> Any:
    if doc["status"] == 404 and isinstance(op, Get):
        return None
    if doc["status"] >= 400:
        return error_for(doc["status"], doc["problem"], write=not isinstance(op, Get))
    if doc["status"] == 204 and isinstance(op, Patch):
        return None
    if isinstance(op, (Put, Delete)):
        return Written(doc["context"], doc.get("etag", ""), int(doc.get("fence", 0)))
    return int(doc["value"]) if isinstance(op, Add) else value_from_document(op.key, doc)
