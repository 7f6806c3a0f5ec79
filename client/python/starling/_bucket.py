"""The operations on a bucket. The blocking `Bucket` takes its methods from here too."""

from __future__ import annotations

import json
import math
import os
import re
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Literal, TypeAlias, TypeVar

from ._attempt import MAX_HEDGED_LISTING, Request
from ._batch import run_batch
from ._call import Call
from ._cluster import Cluster
from ._errors import BatchError, ConditionFailedError, StarlingError, decoding
from ._feed import Event, follow
from ._lease import AsyncLease
from ._operations import OMITTED, Edits, Get, Operation, guard, patch_document, step
from ._routes import Routes, State, written
from ._values import (
    Data,
    Duration,
    Page,
    Resolver,
    ScanPage,
    SiblingsError,
    Value,
    Written,
    decode_key,
    encode,
    encode_key,
    resolved,
    seconds,
    siblings_error,
    value_from_document,
    value_from_response,
)

T = TypeVar("T")
Consistency: TypeAlias = Literal["one", "two", "three", "quorum", "all"]
Mode: TypeAlias = Literal["siblings", "lww", "counter", "map", "redis", "linearizable"]
DECLARE_TIMEOUT = 30  # The seconds for which a declaration may wait for all members.
MAX_SEGMENTS = 65536


class AsyncBucket:
    """The keys of one bucket. `AsyncClient.bucket` creates it.

    A key has 1 to 1,024 bytes of UTF-8. Other bytes are written as in file names, with the
    "surrogateescape" error handler. A duration is a number of seconds or a timedelta. Every method can
    raise StarlingError. A write that is canceled or interrupted may have been applied.
    """

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        conflicts: Mode | None,
        resolve: Resolver | None,
        consistency: Consistency | None,
        sloppy: bool | None,
        on_partial: Callable[[str], object] | None,
    ) -> None:
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,64}", name) or name in (".", ".."):
            raise ValueError(
                f"bucket name {name!r} must have 1 to 64 of A-Z a-z 0-9 . _ - and not be . or .."
            )
        self._cluster, self._resolve = cluster, resolve
        self._on_partial = on_partial or (lambda key: None)
        params = {"consistency": consistency, "sloppy": None if sloppy is None else json.dumps(sloppy)}
        self._routes = Routes("/v1/buckets/" + name, {**params, "conflicts": conflicts})

    async def properties(self) -> dict[str, Any] | None:
        """Return the bucket's properties as the HTTP API names them, or None if it has not been declared."""
        return await self._describe(Request("GET", self._routes.path, {}))

    async def declare(self, /, **properties: Any) -> dict[str, Any]:
        """Declare the bucket with the handle's mode, and return all its properties. It needs an admin.

        `properties` are as in the HTTP API, such as ttl="30d". Those that are omitted keep their values, so an
        application can call this at each start. Raises StarlingError if the bucket has a mode that cannot change.
        """
        if conflicts := self._routes.params["conflicts"]:
            properties = {**properties, "conflicts": conflicts}

        confirm = self._routes.path.rpartition("/")[2]
        headers = {"content-type": "application/json"}
        request = Request("PATCH", self._routes.path, {"confirm": confirm}, headers, encode(properties)[0], True)
        return await self._describe(request) or {}

    async def _describe(self, request: Request) -> dict[str, Any] | None:
        request.is_admin = True
        timeout = DECLARE_TIMEOUT if request.write else None
        response = await Call(self._cluster, timeout, attempt_timeout=timeout).send(request)
        with decoding(write=request.write):
            doc = json.loads(response.body)
            return dict(doc["properties"]) if doc["declared"] else None

    async def get(self, key: str, *, context: str | None = None) -> Value | None:
        """Return the value of a key, or None if it has none.

        With `context`, the result is at least as recent as the read or write that returned the context.
        Raises SiblingsError if the key has siblings and there is no resolver.
        """
        state = await self._routes.read(Call(self._cluster), key, context=context)
        if state.partial_mode:
            self._on_partial(key)
        return self._single(state.value)

    async def put(
        self,
        key: str,
        value: Data,
        *,
        ttl: Duration | None = None,
        context: str = OMITTED,
        if_match: str | None = OMITTED,
        if_absent: bool = False,
        content_type: str | None = None,
        meta: Mapping[str, str] | None = None,
        idempotency_key: str | None = None,
    ) -> Written:
        """Write bytes, text, or anything else as JSON. Nodes accept up to 1 MiB by default.

        Args:
            ttl: The time until the value expires. The default is the bucket's.
            context: Replace only the values that this context covers, instead of all values.
            if_match: Write only if the key has this ETag, or any value for "*".
            if_absent: Write only if the key has no value.
            content_type: Stored with the value. The default follows from the type of `value`.
            meta: Up to 32 entries and 8 KiB that are stored with the value. Names are HTTP header names.
            idempotency_key: Identifies the write across calls. Retries within a call need none.

        Conditions need a linearizable bucket, where `context` is also a condition. Raises
        ConditionFailedError if one is not met. `context` may not be None, and `if_match` only with `if_absent`.
        """
        response = await self._routes.write(
            Call(self._cluster),
            "PUT",
            key,
            value,
            ttl=ttl,
            context=context,
            if_match=if_match,
            if_absent=if_absent,
            content_type=content_type,
            meta=meta,
            idempotency_key=idempotency_key,
        )
        return written(response)

    async def delete(
        self,
        key: str,
        *,
        context: str = OMITTED,
        if_match: str = OMITTED,
        idempotency_key: str | None = None,
    ) -> Written:
        """Delete a key, which need not exist. The options are those of `put`."""
        response = await self._routes.write(
            Call(self._cluster),
            "DELETE",
            key,
            context=context,
            if_match=if_match,
            idempotency_key=idempotency_key,
        )
        return written(response)

    async def update(
        self, key: str, change: Callable[[Value | None], Data], *, ttl: Duration | None = None
    ) -> Written:
        """Read a key, and replace what was read with the result of `change`, which may run several times.

        The value keeps its content type, metadata and, without `ttl`, its expiry time. In a linearizable
        bucket, this is an atomic compare-and-swap. In a map bucket, only the changed fields are written, and
        the update starts over if the map was deleted or has expired. In the default mode, concurrent updates
        become siblings, which the next read passes to the resolver. In an lww, redis or map bucket, it raises
        UnavailableError rather than use a partial read.
        """
        call = Call(self._cluster)
        while True:
            state = await self._routes.read(call, key)
            if state.partial_mode in ("lww", "redis", "map"):
                # The write would overwrite the data that this read lacks. Another node may reach a quorum.
                state = await self._routes.strict().read(call, key)
            if state.partial_mode:
                self._on_partial(key)
            old = self._single(state.value)
            kept: dict[str, Any] = (
                {"content_type": old.content_type, "meta": old.meta, "expires": old.expires} if old else {}
            )
            if ttl is not None:
                kept.update(ttl=ttl, expires=None)
            new, default_type = encode(change(old), [old, *old.siblings] if old else [])
            kept["content_type"] = kept.get("content_type") or default_type
            try:
                return written(await self._routes.write(call, "PUT", key, new, context=state.context, **kept))
            except StarlingError as error:
                if isinstance(error, ConditionFailedError):
                    call.reset_backoff()  # Longer pauses would let newer callers starve this one.
                if error.maybe_applied or error.status not in (409, 412) or not await call.pause():
                    raise

    async def add(
        self,
        key: str,
        delta: int = 1,
        *,
        min: int = OMITTED,
        max: int = OMITTED,
        ttl: Duration | None = None,
        initial_ttl: Duration | None = None,
        if_match: str = OMITTED,
        idempotency_key: str | None = None,
    ) -> int:
        """Add a 64-bit integer to a key in a counter or linearizable bucket, and return the count.

        A counter may not yet include increments at other nodes. Calls with the same `idempotency_key`
        count once within 30 minutes, although a busy counter may briefly include a late duplicate.

        In a linearizable bucket, the count is exact, and `min` and `max` work as for `increment`. A later call
        with the same `idempotency_key` is recognized only for the key's last 64 writes. `initial_ttl` and
        `if_match` work as for `patch`.
        """
        response = await self._routes.write(
            Call(self._cluster),
            "POST",
            key,
            step(delta, min, max),
            ttl=ttl,
            initial_ttl=initial_ttl,
            if_match=if_match,
            idempotency_key=idempotency_key,
        )
        with decoding(write=True):
            return int(json.loads(response.body)["value"])

    async def patch(
        self,
        key: str,
        edits: Edits,
        *,
        ttl: Duration | None = None,
        initial_ttl: Duration | None = None,
        context: str = OMITTED,
        if_match: str = OMITTED,
        idempotency_key: str | None = None,
    ) -> Value:
        """Edit a key in a map or linearizable bucket atomically, creating it if necessary, and return it.

        `edits` is an `Edit`, a list of them, or a dict of the fields to change, in which None removes a
        field. With `context`, removals apply only to what that context covers. Calls with the same
        `idempotency_key` count once within 30 minutes, or in a linearizable bucket for the key's last 64
        writes. There, a condition that is not met raises ConditionFailedError, and changes nothing.

        Two options need a linearizable bucket. `if_match` is an ETag that the key must have, or "*" if the key
        must exist. `initial_ttl` replaces `ttl`, and applies only if the call creates the key.
        """
        response = await self._routes.write(
            Call(self._cluster),
            "PATCH",
            key,
            patch_document(edits),
            ttl=ttl,
            initial_ttl=initial_ttl,
            context=context,
            if_match=if_match,
            idempotency_key=idempotency_key,
        )
        with decoding(write=True):
            return value_from_response(key, *response)

    async def patch_minimal(
        self,
        key: str,
        edits: Edits,
        *,
        ttl: Duration | None = None,
        initial_ttl: Duration | None = None,
        context: str = OMITTED,
        if_match: str = OMITTED,
        idempotency_key: str | None = None,
    ) -> None:
        """Like `patch`, but return nothing, which is much faster for a large map."""
        response = await self._routes.write(
            Call(self._cluster),
            "PATCH",
            key,
            patch_document(edits),
            ttl=ttl,
            initial_ttl=initial_ttl,
            context=context,
            if_match=if_match,
            idempotency_key=idempotency_key,
            minimal=True,
        )
        with decoding(write=True):
            if "x-starling-replicas" not in response.headers:  # The response is not from a node.
                raise ValueError("the header X-Starling-Replicas is missing")

    async def batch(self, operations: Iterable[Operation], *, minimal: bool = False) -> list[Any]:
        """Run up to 1,000 operations with 6 MB of data, and return what each single call would return.

        A batch is not atomic, and its operations run in no particular order. If any of them fails after
        its retries, BatchError is raised with the outcomes of all. With `minimal`, each patch returns
        None, as `patch_minimal` does.
        """
        ops = list(operations)
        if len(ops) > 1000:
            raise ValueError(f"the batch has {len(ops)} operations; the limit is 1000")
        request = Request(
            "POST",
            self._routes.path + "/batch",
            dict(self._routes.params),
            {"content-type": "application/json", **({"prefer": "return=minimal"} if minimal else {})},
            bucket=self._routes.path,
        )
        results, partial = await run_batch(Call(self._cluster), request, ops)
        for key in partial:
            self._on_partial(key)
        for i, result in enumerate(results):
            if isinstance(result, Value) and result.siblings:
                try:
                    results[i] = self._single(result)
                except SiblingsError as error:
                    results[i] = error
                except Exception as cause:  # Raising it would hide which writes were applied.
                    results[i] = StarlingError(f"the resolver failed for key {result.key!r}: {cause!r}")
                    results[i].__cause__ = cause
        if errors := [r for r in results if isinstance(r, StarlingError)]:
            writes = [r for op, r in zip(ops, results) if not isinstance(op, Get)]
            raise BatchError(
                f"{len(errors)} of {len(ops)} operations failed; the first: {errors[0].args[0]}",
                results,
                maybe_applied=any(not isinstance(r, StarlingError) or r.maybe_applied for r in writes),
            )
        return results

    async def keys(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        cursor: str | None = None,
    ) -> AsyncGenerator[str, None]:
        """Yield the keys that start with `prefix`, in byte order.

        Args:
            prefix: If it includes the bucket's partition delimiter, only one partition is read.
            after: The exclusive lower bound, even with `reverse`. It is a whole key, with the prefix.
            before: The exclusive upper bound.
            reverse: Yield the keys in descending order.
            limit: The maximum number of keys. With a prefix, a listing of up to 100 is hedged like a get.
            cursor: Continues a listing with the same options after the page whose `next` this is.

        A key that exists throughout appears exactly once. The client's timeout applies to each page, but
        does not end a page that is still arriving.
        """
        request = self._listing(prefix, after, before, reverse, cursor)
        async for keys, _ in self._list(request, limit, decode_key):
            for key in keys:
                yield key

    async def values(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        cursor: str | None = None,
    ) -> AsyncGenerator[Value, None]:
        """Like `keys`, but yield the values, each of which has its `key`."""
        request = self._listing(prefix, after, before, reverse, cursor, values="true")
        async for values, _ in self._list(request, limit, _listed_value):
            for value in values:
                yield resolved(value, self._resolve)

    async def page(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        before: str | None = None,
        reverse: bool = False,
        limit: int,
        cursor: str | None = None,
    ) -> Page:
        """Like `values`, but return `limit` values and a cursor for the rest. Only the last page has fewer."""
        request = self._listing(prefix, after, before, reverse, cursor, values="true")
        values: list[Value] = []
        async for part, cursor in self._list(request, limit, _listed_value):
            values += part
        return Page([resolved(value, self._resolve) for value in values], cursor)

    async def scan_keys(
        self, prefix: str = "", *, segment: int | None = None, segments: int = 1, cursor: str | None = None
    ) -> AsyncGenerator[str, None]:
        """Yield the keys that start with `prefix`, in no particular order.

        Args:
            segment: The part of the bucket to scan, from 0 to `segments` - 1. It is required if there are several.
            segments: The number of parts, up to 65,536. Workers that scan all parts receive each key once.
            cursor: Resumes a scan with the same prefix and segment; see `scan_pages`.

        A scan is the fastest way to read a large bucket. A key that exists throughout appears exactly once.
        The client's timeout applies as for `keys`.
        """
        async for page in self._scan(prefix, segment, segments, cursor, values=False):
            for key in page.keys:
                yield key

    async def scan_values(
        self, prefix: str = "", *, segment: int | None = None, segments: int = 1, cursor: str | None = None
    ) -> AsyncGenerator[Value, None]:
        """Like `scan_keys`, but yield the values, each of which has its `key`."""
        async for page in self._scan(prefix, segment, segments, cursor, values=True):
            for value in page.values:
                yield value

    def scan_pages(
        self,
        prefix: str = "",
        *,
        segment: int | None = None,
        segments: int = 1,
        cursor: str | None = None,
        values: bool = False,
    ) -> AsyncGenerator[ScanPage, None]:
        """Like `scan_keys`, but yield pages with the cursor to resume from, and optionally with values."""
        return self._scan(prefix, segment, segments, cursor, values)

    async def delete_prefix(self, prefix: str, *, after: str = OMITTED, before: str = OMITTED) -> int:
        """Delete the keys that start with `prefix`, and return their number, which a retry can make too low.

        End the prefix with your separator, because "user/42" also matches "user/420". The deletion is not
        atomic, and is safe to repeat. It needs the list and delete permissions.

        `after` and `before` restrict the deletion to the keys between them. They are exclusive, and are whole
        keys that must start with the prefix.
        """
        bounds = {"after": guard("after", after), "before": guard("before", before)}
        for key in (prefix, *(bound for bound in bounds.values() if bound is not None)):
            encode_key(key)  # An empty bound would be ignored, and too many keys would be deleted.

        name = self._routes.path.rpartition("/")[2]
        params = dict(self._routes.params, **bounds, prefix=prefix, confirm=name)
        request = Request("DELETE", self._routes.path + "/keys", params, write=True)
        total = 0
        try:
            while True:
                count, cursor = await self._fetch_page(request, "cursor", lambda page: int(page["count"]))
                total += count
                if cursor is None:
                    return total
        except StarlingError as error:
            error.maybe_applied |= "cursor" in request.params  # An earlier page is done.
            raise

    async def watch(self, key: str, *, wait: Duration = 30) -> AsyncGenerator[Value | None, None]:
        """Yield the value of a key, or None, and then again after each change.

        Quick changes may be combined, but the latest state is always delivered. The watch keeps retrying
        while the cluster is unavailable, and logs warnings. A node holds each request for `wait`, which
        must be at most 55 seconds. The watch shortens it if a proxy times out earlier. After a failover to
        another site, the watch continues with that site's state. Closing the client raises ClosedError.
        """
        if not 0 < seconds(wait) <= 55:
            raise ValueError(f"wait is {seconds(wait)} seconds; must be above 0 and at most 55")
        call = Call(self._cluster, math.inf)
        # Unlike an ordinary read, a wait returns only a state that later waits cannot go back from. So
        # the first request is a wait too, with an ETag that matches nothing.
        unknown = State(None, "", '"0"')
        seen, hold = unknown, 0.0
        while True:
            try:
                state = await self._routes.read(call, key, after=seen, wait=hold)
            except StarlingError as error:
                if error.status != 421:
                    raise
                if await call.follow_failover(error):
                    seen, hold = unknown, 0.0  # An ETag means nothing to another cluster.
                continue

            call.reset_backoff()
            if state is seen:
                continue
            if state.etag in ("", seen.etag):  # Waiting again would return at once, and spin.
                raise StarlingError("the response has no new ETag; a proxy may remove ETag or If-None-Match")
            seen, hold = state, seconds(wait)
            yield resolved(state.value, self._resolve) if state.value else None

    def changes(self, prefix: str = "", *, since: str | None = None) -> AsyncGenerator[Event, None]:
        """Follow the change feed of a bucket that has one.

        `since` is the cursor of a `Checkpoint`, or "now". Without it, the feed starts with the existing
        keys. Every key that changes is yielded at least once, and never goes back to an older state. After
        a failure, the feed logs a warning and resumes from its last checkpoint. Raises CursorExpiredError
        if changes may have been missed.
        """
        call = Call(self._cluster, math.inf)
        params = {"prefix": prefix or None, "conflicts": self._routes.params["conflicts"]}
        return follow(call, self._routes.path + "/changes", params, since, self._resolve)

    @asynccontextmanager
    async def lock(
        self, key: str, *, ttl: Duration = 20, wait: Duration = math.inf, owner: str | None = None
    ) -> AsyncIterator[AsyncLease]:
        """Hold a lock on a key of a linearizable bucket for the duration of a `with` block.

        Args:
            ttl: How long others must wait after the holder disappears, at least 1 second. The lease is
                renewed after a quarter of it, and counts as lost after three quarters.
            wait: How long to wait for the lock before raising LockedError. With 0, try once.
            owner: A label for the holder. The default is HOST:PID.

        The block is not interrupted if the lease is lost, so it must check `held` or call `wait_lost`.
        Leaving the block then raises LeaseLostError. Canceling the caller at any point, or closing the
        client, releases the lock. A forked child neither holds nor releases its parent's lock.
        """
        ttl, wait = seconds(ttl, "ttl"), seconds(wait, "wait")
        owner = owner or f"{socket.gethostname()}:{os.getpid()}"
        lease = AsyncLease(self._cluster, self._routes, key, ttl, owner)
        try:
            await lease._acquire(wait)
            yield lease
        finally:
            lost = await lease._release()
        if lost:
            raise lost

    def _single(self, value: Value | None) -> Value | None:
        if value and value.siblings and not self._resolve:
            raise siblings_error(value)
        return resolved(value, self._resolve) if value else None

    def _listing(
        self,
        prefix: str,
        after: str | None,
        before: str | None,
        reverse: bool,
        cursor: str | None,
        **params: str | None,
    ) -> Request:
        # A cursor may come from a user of the application, so it must not widen the range.
        if cursor and reverse:
            before = min(cursor, before or cursor, key=encode_key)
        elif cursor:
            after = max(cursor, after or cursor, key=encode_key)

        params.update(
            prefix=prefix or None,
            after=after or None,
            before=before or None,
            reverse="true" if reverse else None,
            consistency=self._routes.params["consistency"],
            conflicts=self._routes.params["conflicts"],
        )
        return Request("GET", self._routes.path + "/keys", params)

    async def _list(
        self, request: Request, limit: int | None, decode: Callable[[Any], T]
    ) -> AsyncIterator[tuple[list[T], str | None]]:
        """Yield the items and the cursor of each page. A page can be empty without being the last."""
        if limit is not None and (not isinstance(limit, int) or limit < 1):
            raise ValueError(f"limit is {limit!r}; must be a whole number of at least 1")

        left = limit or math.inf
        request.small_range = bool(request.params["prefix"]) and left <= MAX_HEDGED_LISTING
        bound = "before" if request.params["reverse"] else "after"
        while left > 0:
            request.params["limit"] = str(min(left, 100 if "values" in request.params else 1000))
            items, cursor = await self._fetch_page(request, bound, _decode_items(decode))
            yield items, cursor
            if cursor is None:
                return
            left -= len(items)

    async def _scan(
        self, prefix: str, segment: int | None, segments: int, cursor: str | None, values: bool
    ) -> AsyncGenerator[ScanPage, None]:
        if segment is None and segments == 1:
            segment = 0
        if not (isinstance(segment, int) and isinstance(segments, int) and 0 <= segment < segments <= MAX_SEGMENTS):
            raise ValueError(
                f"segment is {segment!r} and segments is {segments!r}; "
                f"must be whole numbers with 0 <= segment < segments <= {MAX_SEGMENTS}"
            )

        params = {
            "prefix": prefix or None,
            "segment": str(segment),
            "segments": str(segments),
            "cursor": cursor or None,
            "limit": "1000",
            "values": "true" if values else None,
            "consistency": self._routes.params["consistency"],
            "conflicts": self._routes.params["conflicts"],
        }
        request = Request("GET", self._routes.path + "/scan", params)
        while True:
            if values:
                found, cursor = await self._fetch_page(request, "cursor", _decode_items(_listed_value))
                yield ScanPage([v.key for v in found], [resolved(v, self._resolve) for v in found], cursor)
            else:
                keys, cursor = await self._fetch_page(request, "cursor", _decode_items(decode_key))
                yield ScanPage(keys, [], cursor)
            if cursor is None:
                return

    async def _fetch_page(
        self, request: Request, cursor_param: str, decode: Callable[[Any], T]
    ) -> tuple[T, str | None]:
        """Return a page and its cursor, which is None at the end. Advance the request to that cursor."""
        response = await Call(self._cluster).send(request)
        with decoding(write=request.write):
            page = json.loads(response.body)
            if page["complete"]:
                return decode(page), None

            cursor = page["cursor"] if cursor_param == "cursor" else decode_key(page, "next")
            if not cursor or cursor == request.params.get(cursor_param):
                raise ValueError("the cursor did not advance")
            request.params[cursor_param] = cursor
            return decode(page), cursor


def _decode_items(decode: Callable[[Any], T]) -> Callable[[Any], list[T]]:
    return lambda page: [decode(doc) for doc in page["keys"]]


def _listed_value(doc: Mapping[str, Any]) -> Value:
    return value_from_document(decode_key(doc), doc)
