"""The operations on a bucket. The blocking `Bucket` takes its methods from here too."""

from __future__ import annotations

import json
import math
import os
import re
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any, Literal, TypeAlias

from ._attempt import MAX_HEDGED_LISTING, Request
from ._batch import run_batch
from ._call import Call
from ._clock import time
from ._cluster import Cluster
from ._errors import BatchError, ConditionFailedError, StarlingError, UnavailableError, decoding
from ._feed import Event, follow
from ._lease import AsyncLease
from ._operations import OMITTED, Check, Edits, Get, Operation, Path, guard, patch_document, step
from ._paging import VALUES_PAGE_SIZE, AsyncListing, Pager, QueryPager
from ._query import Condition, Count, Equal, IndexRange, IndexStatus, encode_object, encode_selection
from ._routes import Routes, State, written
from ._scalars import Bound
from ._transaction import TransactionResults, run_transaction
from ._values import (
    Data,
    Duration,
    Page,
    Resolver,
    ScanPage,
    SiblingsError,
    Value,
    Written,
    encode,
    encode_key,
    format_duration,
    resolved,
    seconds,
    siblings_error,
    value_from_response,
)

Consistency: TypeAlias = Literal["one", "two", "three", "quorum", "all"]
Mode: TypeAlias = Literal["siblings", "lww", "counter", "map", "redis", "linearizable"]
DECLARE_TIMEOUT = 30  # The seconds for which a declaration may wait for all members.
MAX_SEGMENTS = 65536
INDEX_POLL_INTERVAL = 0.2  # In seconds.


class AsyncBucket:
    """The keys of one bucket. `AsyncClient.bucket` creates it.

    A key has 1 to 1,280 bytes of UTF-8. Other bytes are written as in file names, with the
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
        _check_name("bucket", name)
        self._cluster, self._resolve = cluster, resolve
        self._on_partial = on_partial or (lambda key: None)
        params = {"consistency": consistency, "sloppy": None if sloppy is None else json.dumps(sloppy)}
        self._routes = Routes("/v1/buckets/" + name, {**params, "conflicts": conflicts})

    async def properties(self) -> dict[str, Any] | None:
        """Return the bucket's properties as the HTTP API names them, or None if it has not been declared."""
        return await self._describe(Request("GET", self._routes.path, {}))

    async def declare(self, /, **properties: Any) -> dict[str, Any]:
        """Declare the bucket with the handle's mode, and return all its properties. It needs an admin.

        `properties` are as in the HTTP API, such as max_bytes=10**9 for a quota, or sloppy=False. `ttl` and
        `changes` are seconds, a timedelta, or a string such as "30d". Properties that are omitted keep their
        values, so an application can call this at each start. Raises StarlingError if the bucket has a mode that
        cannot change.

        indexes={"by_author": ["/author", "/created"], "by_tag": None} adds one index, drops another, and keeps
        the rest.
        """
        if conflicts := self._routes.params["conflicts"]:
            properties = {**properties, "conflicts": conflicts}

        for name in ("ttl", "changes"):
            if name in properties and not isinstance(properties[name], str):
                properties[name] = format_duration(properties[name])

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
        context: str | None = OMITTED,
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
            meta: Up to 32 entries and 2 KiB that are stored with the value. Names are HTTP header names.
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
            state = await self._routes.read(call, key, precedes_put=True)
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

        In a linearizable bucket, the count is exact, and `min` and `max` work as for `increment`.
        `initial_ttl` and `if_match` work as for `patch`.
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
        `idempotency_key` count once within 30 minutes. In a linearizable bucket, a condition that is not
        met raises ConditionFailedError, and changes nothing.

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
        """Run up to 1,000 operations, and return what each single call would return.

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
        results, partial = await run_batch(Call(self._cluster), self._routes, request, ops)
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

    async def transact(
        self, operations: Iterable[Operation | Check], *, idempotency_key: str | None = None, minimal: bool = False
    ) -> TransactionResults:
        """Apply up to 100 operations on distinct keys at one instant, or apply none.

        All keys must be in linearizable buckets. An operation is in this bucket, unless it names another.
        A transaction that writes may have checks, but no gets. One that has only gets and checks reads its
        keys at one instant. If one key is much busier than the others, write it first.

        The results are as in `batch`. A check returns None, and so does a write that an earlier attempt has
        applied if its result is no longer known. If a condition fails, ConditionFailedError is raised, and its
        `failures` name each operation that has failed. Transactions that meet wait for each other.

        With an `idempotency_key`, the transaction takes effect once for 30 minutes, however often it is sent.
        A repetition returns the first results, whose `repeated` is then true.
        """
        call = Call(self._cluster)
        return await run_transaction(call, self._routes, list(operations), idempotency_key, minimal=minimal)

    def keys(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        cursor: str | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> AsyncListing[str]:
        """Yield the keys that start with `prefix`, in byte order.

        Args:
            prefix: If it includes the bucket's partition delimiter, only one partition is read.
            after: The exclusive lower bound, even with `reverse`. It is a whole key, with the prefix.
            before: The exclusive upper bound.
            reverse: Yield the keys in descending order.
            limit: The maximum number of keys. With a prefix, a listing of up to 100 is hedged like a get.
            cursor: Continues a listing with the same options after the page whose `next` this is.
            where: Up to 8 conditions that a JSON object must all satisfy, such as ("price", "<", 10). A field
                is a name, a list of nested names, or a JSON Pointer. An array satisfies a condition if one
                of its members does, and "!=" holds for a missing field. If one sibling satisfies all
                conditions, all siblings are returned.
            allow_partial: If too few owners respond, return what the others have instead of failing. The
                attribute `partial` of the iterator, of its pages and of its values then becomes true.

        A key that exists throughout appears exactly once. The client's timeout applies to each page, but
        does not end a page that is still arriving.
        """
        selection = encode_selection(None, where, allow_partial)
        pager = self._list(prefix, after, before, reverse, limit, cursor, selection, values=False)
        return AsyncListing(pager, lambda page: page.keys)

    def values(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        before: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        cursor: str | None = None,
        fields: Sequence[Path] | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> AsyncListing[Value]:
        """Like `keys`, but yield the values, each of which has its `key`.

        With `fields`, each value and each sibling is reduced to a JSON object with only those fields, up to
        32 of them. Such a value has no context, so it cannot be written back over the whole document.
        """
        selection = encode_selection(fields, where, allow_partial)
        pager = self._list(prefix, after, before, reverse, limit, cursor, selection, values=True)
        return AsyncListing(pager, self._resolve_values)

    async def page(
        self,
        prefix: str = "",
        *,
        after: str | None = None,
        before: str | None = None,
        reverse: bool = False,
        limit: int,
        cursor: str | None = None,
        fields: Sequence[Path] | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> Page:
        """Like `values`, but return `limit` values and a cursor for the rest. Only the last page has fewer."""
        selection = encode_selection(fields, where, allow_partial)
        return await self._fill_page(self._list(prefix, after, before, reverse, limit, cursor, selection, values=True))

    def scan_keys(
        self,
        prefix: str = "",
        *,
        segment: int | None = None,
        segments: int = 1,
        cursor: str | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> AsyncListing[str]:
        """Yield the keys that start with `prefix`, in no particular order.

        Args:
            segment: The part of the bucket to scan, from 0 to `segments` - 1. It is required if there are several.
            segments: The number of parts, up to 65,536. Workers that scan all parts receive each key once.
            cursor: Resumes a scan with the same prefix and segment; see `scan_pages`.

        A scan is the fastest way to read a large bucket. A key that exists throughout appears exactly once.
        The other options and the client's timeout apply as for `keys`.
        """
        selection = encode_selection(None, where, allow_partial)
        pager = self._scan(prefix, segment, segments, cursor, selection, values=False)
        return AsyncListing(pager, lambda page: page.keys)

    def scan_values(
        self,
        prefix: str = "",
        *,
        segment: int | None = None,
        segments: int = 1,
        cursor: str | None = None,
        fields: Sequence[Path] | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> AsyncListing[Value]:
        """Like `scan_keys`, but yield the values, each of which has its `key`. `fields` is as for `values`."""
        selection = encode_selection(fields, where, allow_partial)
        return AsyncListing(self._scan(prefix, segment, segments, cursor, selection, values=True), self._resolve_values)

    def scan_pages(
        self,
        prefix: str = "",
        *,
        segment: int | None = None,
        segments: int = 1,
        cursor: str | None = None,
        values: bool = False,
        fields: Sequence[Path] | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> AsyncListing[ScanPage]:
        """Like `scan_keys`, but yield pages with the cursor to resume from. `fields` implies `values`."""
        selection = encode_selection(fields, where, allow_partial)
        pager = self._scan(prefix, segment, segments, cursor, selection, values=values or fields is not None)
        return AsyncListing(pager, lambda page: [replace(page, values=list(self._resolve_values(page)))])

    def query(
        self,
        index: str,
        *,
        equal: Equal = (),
        gt: Bound | None = None,
        gte: Bound | None = None,
        lt: Bound | None = None,
        lte: Bound | None = None,
        prefix: str = "",
        reverse: bool = False,
        limit: int | None = None,
        cursor: str | None = None,
        fields: Sequence[Path] | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> AsyncListing[Value]:
        """Yield the documents that an index selects, sorted by the fields that `equal` does not fix, and by key.

        Args:
            equal: The values of the index's leading fields. The first may be the result of `any_of`. A field
                that holds an array or a set matches if one of its members does. Numbers are compared
                exactly. Pass `NULL` instead of None.
            gt, gte, lt, lte: Bound the next field, which must then have the type of the bounds.
            prefix: Unless empty, the next field must be a string that starts with it. It replaces the bounds.
            cursor: Continues a query after the page whose `next` this is. `equal`, the bounds, `prefix`, `reverse`
                and `where` must not change. It is encrypted, so an application can pass it to its users.

        The other options are as for `values`. A document that matches and does not change appears exactly
        once. A query is not linearizable, so it cannot prove that a value is unique. While the index is being
        built, a request is retried until the client's timeout, and then raises UnavailableError.
        """
        selection = encode_selection(fields, where, allow_partial)
        entries = IndexRange(equal, gt, gte, lt, lte, prefix)
        pager = self._query(index, entries, reverse, limit, cursor, selection, values=True)
        return AsyncListing(pager, self._resolve_values)

    def query_keys(
        self,
        index: str,
        *,
        equal: Equal = (),
        gt: Bound | None = None,
        gte: Bound | None = None,
        lt: Bound | None = None,
        lte: Bound | None = None,
        prefix: str = "",
        reverse: bool = False,
        limit: int | None = None,
        cursor: str | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> AsyncListing[str]:
        """Like `query`, but yield only the keys."""
        selection = encode_selection(None, where, allow_partial)
        entries = IndexRange(equal, gt, gte, lt, lte, prefix)
        pager = self._query(index, entries, reverse, limit, cursor, selection, values=False)
        return AsyncListing(pager, lambda page: page.keys)

    def query_pages(
        self,
        index: str,
        *,
        equal: Equal = (),
        gt: Bound | None = None,
        gte: Bound | None = None,
        lt: Bound | None = None,
        lte: Bound | None = None,
        prefix: str = "",
        reverse: bool = False,
        limit: int | None = None,
        page_size: int = VALUES_PAGE_SIZE,
        cursor: str | None = None,
        fields: Sequence[Path] | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> AsyncListing[Page]:
        """Like `query`, but yield each response as a page. It can be short or empty without being the last."""
        selection = encode_selection(fields, where, allow_partial)
        entries = IndexRange(equal, gt, gte, lt, lte, prefix)
        pager = self._query(index, entries, reverse, limit, cursor, selection, values=True)
        pager.page_size = page_size
        return AsyncListing(pager, lambda page: [Page(list(self._resolve_values(page)), page.cursor, page.partial)])

    async def query_page(
        self,
        index: str,
        *,
        equal: Equal = (),
        gt: Bound | None = None,
        gte: Bound | None = None,
        lt: Bound | None = None,
        lte: Bound | None = None,
        prefix: str = "",
        reverse: bool = False,
        limit: int,
        cursor: str | None = None,
        fields: Sequence[Path] | None = None,
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> Page:
        """Like `query`, but return `limit` values and a cursor for the rest. Only the last page has fewer."""
        selection = encode_selection(fields, where, allow_partial)
        entries = IndexRange(equal, gt, gte, lt, lte, prefix)
        pager = self._query(index, entries, reverse, limit, cursor, selection, values=True)
        return await self._fill_page(pager)

    async def count(
        self,
        index: str,
        *,
        equal: Equal = (),
        gt: Bound | None = None,
        gte: Bound | None = None,
        lt: Bound | None = None,
        lte: Bound | None = None,
        prefix: str = "",
        where: Sequence[Condition] = (),
        allow_partial: bool = False,
    ) -> Count:
        """Count the documents that `query` would yield. The count is exact unless its `estimated` is true."""
        entries = IndexRange(equal, gt, gte, lt, lte, prefix)
        request = self._index_request(index, "count")
        request.body = encode_object({**entries.encode(), **encode_selection(None, where, allow_partial)})
        if entries.is_empty:
            return Count(0)

        response = await Call(self._cluster).send(request)
        with decoding():
            doc = json.loads(response.body)
            return Count(doc["count"], doc["estimated"], doc.get("partial", False))

    async def indexes(self) -> dict[str, IndexStatus]:
        """Return the bucket's indexes by name, with the progress of their builds."""
        response = await Call(self._cluster).send(Request("GET", self._routes.path + "/indexes", {}, is_admin=True))
        with decoding():
            docs = json.loads(response.body)["indexes"]
            return {
                d["name"]: IndexStatus(d["fields"], d["ready"], d["progress"], d["nodes"], d.get("skipped_keys", 0))
                for d in docs
            }

    async def wait_for_index(self, index: str, *, timeout: Duration = math.inf) -> None:
        """Wait until an index is ready. Raises UnavailableError after `timeout`, and StarlingError if it is unknown."""
        deadline = time.monotonic() + seconds(timeout, "timeout")
        while True:
            status = (await self.indexes()).get(index)
            if not status:
                raise StarlingError(f"the bucket has no index {index!r}; pass indexes= to declare()")
            if status.ready:
                return
            if time.monotonic() >= deadline:
                nodes = "".join(
                    f"; {n['node']} is {n['state']}" + (f", because {n['reason']}" if n.get("reason") else "")
                    for n in status.nodes
                    if n["state"] != "ready"
                )
                raise UnavailableError(f"the index {index!r} is not ready, and {status.progress:.0%} built{nodes}")
            await self._cluster.io.sleep(INDEX_POLL_INTERVAL)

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
        pager = Pager(self._cluster, Request("DELETE", self._routes.path + "/keys", params, write=True))
        total = 0
        try:
            while True:
                total += await pager.fetch(lambda page: int(page["count"]))
                if pager.cursor is None:
                    return total
        except StarlingError as error:
            error.maybe_applied |= pager.cursor is not None  # An earlier page is done.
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
        Leaving the block then raises LeaseLostError. Canceling the caller at any point releases the
        lock. Closing the client makes `held` false, but the lock is released only when the block ends. A
        forked child neither holds nor releases its parent's lock.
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

    def _resolve_values(self, page: ScanPage) -> Iterator[Value]:
        return (resolved(value, self._resolve) for value in page.values)

    async def _fill_page(self, pager: Pager) -> Page:
        values = [value async for value in AsyncListing(pager, self._resolve_values)]
        return Page(values, pager.cursor, pager.partial)

    def _read_params(self, **params: str | None) -> dict[str, str | None]:
        """Add the options of the handle that apply to a read of many keys."""
        return {**params, **{name: self._routes.params[name] for name in ("consistency", "conflicts")}}

    def _new_pager(self, route: str, params: Mapping[str, str | None], *, values: bool) -> Pager:
        request = Request("GET", self._routes.path + route, self._read_params(**params))
        request.params["values"] = "true" if values else None
        return Pager(self._cluster, request, has_values=values, has_chosen_fields=bool(params["fields"]))

    def _list(
        self,
        prefix: str,
        after: str | None,
        before: str | None,
        reverse: bool,
        limit: int | None,
        cursor: str | None,
        selection: Mapping[str, str | None],
        *,
        values: bool,
    ) -> Pager:
        params = {
            "prefix": prefix or None,
            "after": after or None,
            "before": before or None,
            "reverse": "true" if reverse else None,
            **selection,
        }
        pager = self._new_pager("/keys", params, values=values)
        pager.limit, pager.first_page_size = limit, VALUES_PAGE_SIZE if values else None
        pager.request.small_range = bool(prefix) and isinstance(limit, int) and limit <= MAX_HEDGED_LISTING

        # A key cannot carry the mark of a partial result, so such a listing uses the node's cursors.
        if selection["partial"]:
            pager.cursor = cursor or None
            return pager

        # A cursor may come from a user of the application, so it must not widen the range.
        pager.cursor_param, narrowest = ("before", min) if reverse else ("after", max)
        bounds = [key for key in (cursor, params[pager.cursor_param]) if key]
        pager.cursor = narrowest(bounds, key=encode_key) if bounds else None
        return pager

    def _scan(
        self,
        prefix: str,
        segment: int | None,
        segments: int,
        cursor: str | None,
        selection: Mapping[str, str | None],
        *,
        values: bool,
    ) -> Pager:
        if segment is None and segments == 1:
            segment = 0
        if not (isinstance(segment, int) and isinstance(segments, int) and 0 <= segment < segments <= MAX_SEGMENTS):
            raise ValueError(
                f"segment is {segment!r} and segments is {segments!r}; "
                f"must be whole numbers with 0 <= segment < segments <= {MAX_SEGMENTS}"
            )

        params = {"prefix": prefix or None, "segment": str(segment), "segments": str(segments), **selection}
        pager = self._new_pager("/scan", params, values=values)
        pager.cursor = cursor or None
        return pager

    def _query(
        self,
        index: str,
        entries: IndexRange,
        reverse: bool,
        limit: int | None,
        cursor: str | None,
        selection: Mapping[str, str | None],
        *,
        values: bool,
    ) -> Pager:
        flags = {"reverse": "true" if reverse else None, "values": None if values else "false"}
        return QueryPager(
            self._cluster,
            self._index_request(index, "query"),
            cursor=cursor,
            limit=limit,
            page_size=VALUES_PAGE_SIZE,
            has_values=values,
            has_chosen_fields=bool(selection["fields"]),
            members={**entries.encode(), **selection, **flags},
            matches_nothing=entries.is_empty,
        )

    def _index_request(self, index: str, operation: str) -> Request:
        """Return a query or a count. Both are reads, and use POST only because a URL may be too short."""
        _check_name("index", index)
        path = f"{self._routes.path}/indexes/{index}/{operation}"
        return Request("POST", path, self._read_params(), {"content-type": "application/json"}, small_range=True)


def _check_name(kind: str, name: str) -> None:
    if not re.fullmatch(r"[A-Za-z0-9._-]{1,255}", name) or name in (".", ".."):
        raise ValueError(f"{kind} name {name!r} must have 1 to 255 of A-Z a-z 0-9 . _ - and not be . or ..")
