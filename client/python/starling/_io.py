"""Everything that differs between the blocking client and the asyncio client.

The rest of the package is written once, as coroutines that wait only through an `IO`. The methods of
`BlockingIO` block instead of suspending, so `run` can complete such a coroutine in the calling thread,
without an event loop.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, NamedTuple, TypeAlias, TypeVar, cast

import httpx

T = TypeVar("T")


class Stream(NamedTuple):
    """A response whose body has not been read. The caller must close it.

    It is not built from generators, because an event loop that ends closes nested generators concurrently,
    and logs the resulting errors.
    """

    status: int
    headers: httpx.Headers
    read: Callable[[], Awaitable[bytes]]  # Returns the next chunk, or no bytes at the end.
    close: Callable[[], Awaitable[None]]


def run(awaitable: Awaitable[T]) -> T:
    """Complete a coroutine that uses `BlockingIO`."""
    # An event loop in this thread, such as a notebook's, would otherwise adopt the package's
    # generators, and close them when it ends.
    hooks = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(None, None)
    try:
        awaitable.__await__().send(None)
    except StopIteration as done:
        return cast(T, done.value)
    finally:
        sys.set_asyncgen_hooks(*hooks)
    raise RuntimeError("a blocking call tried to suspend")


class BlockingIO:
    def __init__(self, **options: Any) -> None:
        self.http = httpx.Client(**options)

    async def open(self, request: httpx.Request) -> Stream:
        response = self.http.send(request, stream=True)
        chunks = response.iter_bytes()

        async def read() -> bytes:
            return next(chunks, b"")

        async def close() -> None:
            if not sys.is_finalizing():  # httpx cannot close a response once imports have stopped working.
                response.close()

        return Stream(response.status_code, response.headers, read, close)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        threading.Thread(target=run, args=(work,), name="starling-lease", daemon=True).start()

    async def close(self) -> None:
        self.http.close()

    class Event(threading.Event):
        async def wait_for(self, seconds: float) -> None:
            self.wait(seconds)


class AsyncIO:
    def __init__(self, **options: Any) -> None:
        self.http = httpx.AsyncClient(**options)
        self._tasks: set[asyncio.Task[None]] = set()

    async def open(self, request: httpx.Request) -> Stream:
        response = await self.http.send(request, stream=True)
        chunks = response.aiter_bytes()

        async def read() -> bytes:
            return await anext(chunks, b"")

        return Stream(response.status_code, response.headers, read, response.aclose)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.http.aclose()

    class Event(asyncio.Event):
        async def wait_for(self, seconds: float) -> None:
            with suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self.wait(), seconds)


IO: TypeAlias = BlockingIO | AsyncIO
