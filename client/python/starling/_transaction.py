"""Running a transaction, whose operations all take effect at one instant."""

from __future__ import annotations

import json
import secrets
from collections.abc import Sequence
from typing import Any

from ._attempt import Request
from ._batch import decode_result
from ._call import Call
from ._errors import StarlingError, decoding
from ._operations import Add, Check, Delete, Get, Operation, Patch, Put, operation_document, patch_document
from ._routes import Routes
from ._values import check_header, encode

MAX_OPERATIONS = 100


class TransactionResults(list[Any]):
    """The result of each operation. `repeated` is true if an earlier call or attempt has applied the transaction."""

    repeated: bool = False


async def run_transaction(
    call: Call, routes: Routes, ops: Sequence[Operation | Check], idempotency_key: str | None, *, minimal: bool
) -> TransactionResults:
    """Return the result of each operation."""
    if not 1 <= len(ops) <= MAX_OPERATIONS:
        raise ValueError(f"the transaction has {len(ops)} operations; it needs 1 to {MAX_OPERATIONS}")

    request = Request(
        "POST",
        routes.path + "/transaction",
        {"conflicts": routes.params.get("conflicts")},
        {"content-type": "application/json", **({"prefer": "return=minimal"} if minimal else {})},
        encode({"operations": [_document(op) for op in ops]})[0],
        bucket=routes.path,
    )
    if not all(isinstance(op, (Get, Check)) for op in ops):
        request.write = request.has_edits = True
        request.fresh_keys = not idempotency_key
        request.headers["idempotency-key"] = check_header("idempotency-key", idempotency_key or secrets.token_hex(16))

    response = await call.send(request)
    with decoding(write=request.write):
        body = json.loads(response.body)
        docs = zip(ops, body["results"], strict=True)
        results = [None if isinstance(op, Check) else decode_result(op, doc) for op, doc in docs]

    # The transaction has taken effect, so an error can only mean that a result is no longer known.
    known = TransactionResults(None if isinstance(result, StarlingError) else result for result in results)
    known.repeated = body.get("repeated", False)
    return known


def _document(op: Operation | Check) -> dict[str, Any]:
    if isinstance(op, Check):
        doc = _document(Delete(op.key, bucket=op.bucket, if_match=op.if_match))
        doc["op"] = "check"
        if op.if_absent:
            doc["if_none_match"] = "*"
        if op.tests is not None:
            doc["patch"] = patch_document(op.tests)
        return doc

    if not isinstance(op, (Get, Put, Delete, Add, Patch)):
        raise TypeError(f"an operation has type {type(op).__name__}; must be a Get, Put, Delete, Add, Patch or Check")

    doc = operation_document(op)
    if not isinstance(op, Get) and op.idempotency_key:
        raise ValueError("an operation has an idempotency_key; pass it to transact() instead")

    doc.pop("idempotency_key", None)
    return doc
