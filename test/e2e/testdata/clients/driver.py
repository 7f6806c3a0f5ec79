"""Passes the calls of conformance.yaml to the Python client. The argument is "blocking" or "asyncio"."""

import asyncio
import json
import os
import ssl
import sys
import traceback
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from decimal import Decimal

import starling

BLOCKING = sys.argv[1] == "blocking"
ERRORS = {
    starling.AccessError: "access",
    starling.ConditionFailedError: "condition-failed",
    starling.CursorExpiredError: "cursor-expired",
    starling.LeaseLostError: "lease-lost",
    starling.LockedError: "locked",
    starling.QuotaExceededError: "quota-exceeded",
    starling.UnavailableError: "unavailable",
}
EDITS = {
    "set": starling.set_field,
    "remove": starling.remove_field,
    "add-to-set": starling.add_to_set,
    "remove-from-set": starling.remove_from_set,
    "increment": starling.increment,
    "increment-between": lambda path, delta, low, high: starling.increment(path, delta, min=low, max=high),
    "take": lambda path, delta: starling.increment(path, -delta, min=0),
    "test-that": lambda path, op, value: starling.require_that(path, op, starling.NULL if value is None else value),
    "test": starling.require,
    "test-absent": starling.require_absent,
}
clients, handles, latest_tasks = {}, {}, {}


async def call(function, /, *args, **kwargs):
    return await (asyncio.to_thread(function, *args, **kwargs) if BLOCKING else function(*args, **kwargs))


def open_bucket(step, on_partial):
    options = step["client"]
    name = json.dumps(options)
    if name not in clients:
        clients[name] = (starling.Client if BLOCKING else starling.AsyncClient)(
            options["endpoints"],
            token=options.get("token"),
            tls=ssl.create_default_context(cafile=options["ca"]) if options.get("ca") else None,
            hedging=options.get("hedging", True),
            sharing=options.get("sharing", True),
            discovery=options.get("ring", False),
            zone=options.get("zone"),
            max_connections=options.get("max_connections", 256),
            **{k: options[k + "_ms"] / 1000 for k in ("timeout", "attempt_timeout") if k + "_ms" in options},
        )
    return clients[name].bucket(
        step["bucket"],
        conflicts=step.get("conflicts"),
        resolve=join if step.get("resolve") else None,
        sloppy=False if step.get("strict") else None,
        on_partial=on_partial,
    )


def join(siblings):
    return b"+".join(sorted(sibling.data for sibling in siblings))


def to_typed(value):
    match value:
        case {"exact": digits}:
            return Decimal(digits)
        case {"time": text}:
            return datetime.fromisoformat(text)
    return value


def to_operand(value):
    if isinstance(value, list):
        return starling.any_of(value)
    return starling.NULL if value is None else to_typed(value)


def arguments(step):
    args = {}
    for name, value in step.items():
        if name in ("key", "prefix", "after", "before"):
            args[name] = b64decode(value).decode(errors="surrogateescape")
        elif name == "value":
            args[name] = b64decode(value)
        elif name in ("ttl_ms", "initial_ttl_ms", "wait_ms"):
            args[name.removesuffix("_ms")] = value / 1000
        elif name == "edits":
            args[name] = [EDITS[op](*map(to_typed, rest)) for op, *rest in value]
        elif name == "equal":
            args[name] = [to_operand(operand) for operand in value]
        elif name in ("gt", "gte", "lt", "lte"):
            args[name] = to_operand(value)
        elif name == "where":
            args[name] = [(field, operator, to_operand(operand)) for field, operator, operand in value]
        elif name == "merge":
            args["edits"] = value
        elif name not in ("id", "client", "bucket", "op", "handle", "resolve", "strict", "together", "conflicts"):
            args[name] = value
    return args


def describe(result):
    match result:
        case None:
            return {"absent": True}
        case int():
            return {"count": result}
        case starling.Written() | starling.Value():
            fields = {"context": result.context, "etag": result.etag, "fence": str(result.fence)}
            if isinstance(result, starling.Value):
                expires = round(result.expires.timestamp() * 1000) if result.expires else 0
                fields.update(
                    value=result.data, content_type=result.content_type, meta=result.meta, expires=expires
                )
                fields["partial"] = result.partial
            return fields
        case list(results) | starling.BatchError(results=results):
            return {"results": [describe(r) for r in results]}
        case starling.Change(key, value, expired):
            kind = "put" if value else "delete"
            return {"type": kind, "key": key.encode(), "expired": expired, **describe(value)}
        case starling.Page(values, cursor, partial):
            return {
                "values": [value.data for value in values],
                "next": (cursor or "").encode(errors="surrogateescape"),
                "partial": partial,
                "marks": [value.partial for value in values],
                "context": values[-1].context if values else "",
            }
        case starling.Count(count, estimated, partial):
            return {"count": count, "estimated": estimated, "partial": partial}
        case dict():  # The properties of a bucket.
            return {}
        case starling.Checkpoint(cursor):
            return {"type": "checkpoint", "cursor": cursor}
        case starling.SnapshotStart():
            return {"type": "snapshot_start"}
        case starling.SnapshotEnd():
            return {"type": "snapshot_end"}
        case starling.SiblingsError():
            return {"error": "siblings", "siblings": sorted(s.data for s in result.siblings)}
        case starling.StarlingError(status=status, maybe_applied=maybe_applied):
            kind = ERRORS.get(type(result), "other")
            details = {"message": str(result), "condition": result.problem.get("condition", {}).get("kind", "")}
            details.update(applied=result.applied, problem=result.problem.get("type", ""))
            return {"error": kind, "status": status, "maybe_applied": maybe_applied, **details}
    return {
        "error": "invalid" if isinstance(result, ValueError) else "crash",
        "message": traceback.format_exc(),
    }


async def collect(items):
    return await call(list, items) if BLOCKING else [item async for item in items]


async def first_page(pages):
    page = await call(next if BLOCKING else anext, pages)
    await call(pages.close if BLOCKING else pages.aclose)
    return page


def to_bytes(item):
    return item.encode(errors="surrogateescape") if isinstance(item, str) else item.data


async def perform(step):
    partial = set()
    bucket, args, handle = open_bucket(step, partial.add), arguments(step), step.get("handle")
    previous_task, latest_tasks[handle] = latest_tasks.get(handle), asyncio.current_task()
    match op := step["op"]:
        case "cancel" if not BLOCKING:
            previous_task.cancel()
            return {}
        case "cancel" | "close":  # Only closing its client interrupts a blocking call.
            client = clients.pop(json.dumps(step["client"]))
            await call(client.__exit__ if BLOCKING else client.__aexit__, None, None, None)
            return {}
        case "update":
            result = await call(
                bucket.update,
                args["key"],
                lambda old: args.get("edits") or (old.data if old else b"") + args["value"],
                ttl=args.get("ttl"),
            )
        case "batch":
            ops = [getattr(starling, o["op"].title())(**arguments(o)) for o in step["ops"]]
            results = await call(bucket.batch, ops)
            return {"results": [{"partial": o.key in partial, **describe(r)} for o, r in zip(ops, results)]}
        case "transact":
            ops = [getattr(starling, o["op"].title())(**arguments(o)) for o in args.pop("ops")]
            try:
                results = await call(bucket.transact, ops, **args)
            except starling.ConditionFailedError as error:
                return {**describe(error), "failures": [failure["index"] for failure in error.failures]}
            return {"results": [describe(r) for r in results], "repeated": results.repeated}
        case "index_status":
            return {"skipped_keys": (await call(bucket.indexes))[args["index"]].skipped_keys}
        case "keys" | "values" | "query" | "query_keys":
            listing = getattr(bucket, op)(**args)
            items = [to_bytes(item) for item in await collect(listing)]
            return {"keys" if op.endswith("keys") else "values": items, "partial": listing.partial}
        case "scan_keys" | "scan_values":
            scans = [getattr(bucket, op)(**args, segment=segment) for segment in range(args.get("segments", 1))]
            items = [to_bytes(item) for scan in scans for item in await collect(scan)]
            return {op.removeprefix("scan_"): sorted(items), "partial": any(scan.partial for scan in scans)}
        case "scan_pages":
            page = await first_page(bucket.scan_pages(**args))
            return {"keys": list(map(to_bytes, page.keys)), "cursor": page.cursor or ""}
        case "query_pages":
            result = await first_page(bucket.query_pages(**args))
        case "watch" | "changes":
            if handle not in handles:
                handles[handle] = getattr(bucket, op)(**args)
            result = await call(next if BLOCKING else anext, handles[handle])
        case "lock":
            manager = bucket.lock(**args)
            lease = await call(manager.__enter__ if BLOCKING else manager.__aenter__)
            handles[handle] = lease, manager.__exit__ if BLOCKING else manager.__aexit__
            return {"fence": str(lease.fence)}
        case "wait_lost":
            assert await call(handles[handle][0].wait_lost)
            return {}
        case "unlock":
            await call(handles[handle][1], None, None, None)
            return {}
        case _:
            result = await call(getattr(bucket, op), **args)
    return {"partial": args.get("key") in partial, **describe(result)}


async def respond(step):
    try:
        result = await perform(step)
    except (Exception, asyncio.CancelledError) as error:
        result = describe(error)
    print(json.dumps({"id": step["id"], **result}, default=lambda data: b64encode(data).decode()), flush=True)


async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(500))
    tasks, groups = set(), {}
    while line := await asyncio.to_thread(sys.stdin.readline):
        step = json.loads(line)
        name = json.dumps(step["client"]) if "together" in step else ""
        groups.setdefault(name, []).append(step)
        if len(groups[name]) >= step.get("together", 1):
            for step in groups.pop(name):
                tasks.add(task := asyncio.create_task(respond(step)))
                task.add_done_callback(tasks.discard)
    os._exit(0)  # The test has ended, and threads may still wait for events.


asyncio.run(main())
