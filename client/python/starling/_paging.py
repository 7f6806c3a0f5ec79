"""The pages of listings, scans, queries and deletes by prefix."""

from __future__ import annotations

import json
import math
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from ._attempt import MAX_HEDGED_LISTING, Request
from ._call import Call
from ._cluster import Cluster
from ._errors import decoding
from ._query import encode_object
from ._values import CHOSEN_FIELDS_CONTEXT, ScanPage, Value, decode_key, value_from_document

T = TypeVar("T")
MAX_PAGE_SIZE = 1000
VALUES_PAGE_SIZE = 100  # Many callers need no more values than this.


@dataclass
class Pager:
    """Fetches one page after another. The options of `request` are its parameters."""

    cluster: Cluster
    request: Request
    cursor_param: str = "cursor"  # It is "after" or "before" if the cursors are keys.
    cursor: str | None = None  # The position of the next page. After a page, None marks the end.
    limit: int | None = None  # The number of keys on all pages together.
    page_size: int = MAX_PAGE_SIZE
    first_page_size: int | None = None  # The default is page_size.
    has_values: bool = False
    has_chosen_fields: bool = False
    partial: bool = False  # Some page so far was read from too few owners.

    async def pages(self) -> AsyncGenerator[ScanPage, None]:
        """Yield the pages, with unresolved siblings. A page can be empty without being the last."""
        if self.limit is not None and (not isinstance(self.limit, int) or self.limit < 1):
            raise ValueError(f"limit is {self.limit!r}; must be a whole number of at least 1")
        if not isinstance(self.page_size, int) or not 1 <= self.page_size <= MAX_PAGE_SIZE:
            raise ValueError(f"page_size is {self.page_size!r}; must be a whole number from 1 to {MAX_PAGE_SIZE}")

        left, size = self.limit or math.inf, self.first_page_size or self.page_size
        while left > 0:
            # A cursor points after a whole page, so no page may exceed the limit.
            page = await self.fetch(self._decode_keys, int(min(left, size)))
            yield page
            if page.cursor is None:
                return
            left, size = left - len(page.keys), self.page_size

    async def fetch(self, decode: Callable[[Any], T], size: int | None = None) -> T:
        """Fetch the next page, and advance the cursor."""
        body = await self._send(size)
        with decoding(write=self.request.write):
            page = json.loads(body)
            self.partial |= page.get("partial", False)
            self.cursor = None if page["complete"] else self._next_cursor(page)
            return decode(page)

    async def _send(self, size: int | None) -> bytes:
        self.request.params.update({self.cursor_param: self.cursor, "limit": str(size) if size else None})
        return (await Call(self.cluster).send(self.request)).body

    def _next_cursor(self, page: Mapping[str, Any]) -> str:
        cursor: str = page["cursor"] if self.cursor_param == "cursor" else decode_key(page, "next")
        if not cursor or cursor == self.cursor:
            raise ValueError("the cursor did not advance")
        return cursor

    def _decode_keys(self, page: Mapping[str, Any]) -> ScanPage:
        keys = [decode_key(doc) for doc in page["keys"]]
        values = list(map(self._decode_value, keys, page["keys"])) if self.has_values else []
        return ScanPage(keys, values, self.cursor, self.partial)

    def _decode_value(self, key: str, doc: dict[str, Any]) -> Value:
        doc["partial_read"] = self.partial
        if self.has_chosen_fields:
            doc["context"] = CHOSEN_FIELDS_CONTEXT
        return value_from_document(key, doc)


@dataclass(kw_only=True)
class QueryPager(Pager):
    """A pager whose options are in the body of its request."""

    members: Mapping[str, str | None]  # The JSON texts of the options that stay the same.
    matches_nothing: bool

    async def _send(self, size: int | None) -> bytes:
        if self.matches_nothing:
            return b'{"keys": [], "complete": true}'

        cursor = json.dumps(self.cursor) if self.cursor else None
        self.request.body = encode_object({**self.members, "limit": str(size), "cursor": cursor})
        self.request.small_range = (size or 0) <= MAX_HEDGED_LISTING
        return (await Call(self.cluster).send(self.request)).body


class AsyncListing(AsyncGenerator[T, None]):
    """The results of a listing, a scan or a query. It fetches pages as the iteration proceeds."""

    def __init__(self, pager: Pager, items_of: Callable[[ScanPage], Iterable[T]]) -> None:
        self._pager = pager
        self._items = _flatten(pager, items_of)

    @property
    def partial(self) -> bool:
        """Whether a page so far, even an empty one, was read from too few owners. It is never unset."""
        return self._pager.partial

    async def asend(self, value: None) -> T:
        return await self._items.asend(value)

    async def athrow(self, *exception: Any) -> T:
        return await self._items.athrow(*exception)

    async def aclose(self) -> None:
        await self._items.aclose()


async def _flatten(pager: Pager, items_of: Callable[[ScanPage], Iterable[T]]) -> AsyncGenerator[T, None]:
    async for page in pager.pages():
        for item in items_of(page):
            yield item
