"""One HTTP connection, which can be aborted at any point.

Each connection is an httpx transport of its own. A shared transport cannot interrupt a blocked thread, and
its pool keeps the connections of some canceled requests forever.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import nullcontext, suppress
from typing import Any, TypeAlias

import httpx

CANCEL_INTERVAL = 0.1


class _BaseConnection:
    def __init__(self, url: str) -> None:
        self.url = url
        self.aborted = False
        self.reusable = False  # Whether the last response was read to its end.
        self.survives_close = False  # Whether the request releases a lock.
        self.idle_since = 0.0
        self._pid = os.getpid()
        self._response: httpx.Response | None = None
        self._stream: Any = None
        self._socket: Any = None

    @property
    def inherited(self) -> bool:
        """Whether the process has forked, so that the socket belongs to the parent."""
        return self._pid != os.getpid()

    def abort(self) -> None:
        """Make the current request fail. Unlike closing a socket, shutting it down wakes its reader."""
        self.aborted = True
        self._shut_down()

    def _shut_down(self) -> None:
        if self._socket is None or self.inherited:
            return

        # SSLSocket.shutdown would turn off encryption while another thread may be sending.
        with suppress(OSError, ValueError):
            if isinstance(self._socket, socket.SocketType):
                socket.SocketType.shutdown(self._socket, socket.SHUT_RDWR)
            else:  # Event loops and gevent wrap their sockets.
                with socket.fromfd(self._socket.fileno(), socket.AF_INET, socket.SOCK_STREAM) as duplicate:
                    duplicate.shutdown(socket.SHUT_RDWR)

    def _record_socket(self, event: str, info: dict[str, Any]) -> None:
        """Receive the events of the "trace" extension of httpx."""
        if event.endswith(("connect_tcp.complete", "start_tls.complete")):
            self._stream = info["return_value"]
            self._socket = self._stream.get_extra_info("socket")
            # Older versions of httpx leave Nagle's algorithm on, which can use up 40 ms of a write's window.
            with suppress(OSError, AttributeError):
                self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.aborted:
                self._shut_down()

    def _check_usable(self) -> None:
        if self.inherited:
            raise httpx.ReadError("the connection was opened before the process forked")
        if self.aborted:
            raise httpx.ReadError("the request was aborted")


class BlockingConnection(_BaseConnection):
    _chunks: Iterator[bytes]

    def __init__(self, url: str, tls: ssl.SSLContext, proxy: httpx.Proxy | None) -> None:
        super().__init__(url)
        self._transport = httpx.HTTPTransport(verify=tls, proxy=proxy)

        # If a KeyboardInterrupt arrives just as httpx has locked its pool, its cleanup deadlocks. Only one
        # thread uses this transport at a time, so the mutex can go. Its private name depends on the version.
        pool = getattr(self._transport, "_pool", None)
        for name in ("_pool_lock", "_optional_thread_lock"):
            if hasattr(pool, name):
                setattr(pool, name, nullcontext())

    async def open(self, request: httpx.Request) -> httpx.Response:
        """Send a request, and return once the headers of its response have arrived."""
        request.extensions = {**request.extensions, "trace": self._record_socket}
        self._response = self._transport.handle_request(request)
        self._chunks = self._response.iter_bytes()
        return self._response

    async def read(self) -> bytes:
        """Return the next chunk of the body, or no bytes at its end."""
        self._check_usable()
        chunk = next(self._chunks, b"")
        self._check_usable()  # An aborted body without a length would look complete.
        self.reusable = not chunk
        return chunk

    def close(self) -> None:
        if sys.is_finalizing():  # httpx cannot close a response once imports have stopped working.
            return

        self.abort()  # A forked child may have a descriptor that would keep the connection open.
        if self._socket is not None:
            self._socket.close()
        if self._response and not self.inherited:
            self._response.close()


class AsyncConnection(_BaseConnection):
    _chunks: AsyncIterator[bytes]

    def __init__(self, url: str, tls: ssl.SSLContext, proxy: httpx.Proxy | None) -> None:
        super().__init__(url)
        self._transport = httpx.AsyncHTTPTransport(verify=tls, proxy=proxy)
        self._opener: asyncio.Task[Any] | None = None

    async def open(self, request: httpx.Request) -> httpx.Response:
        """Like `BlockingConnection.open`. It needs a task of its own, which `abort` may cancel."""
        request.extensions = {**request.extensions, "trace": self._trace}
        self._opener = asyncio.current_task()
        try:
            self._response = await self._transport.handle_async_request(request)
        except (Exception, asyncio.CancelledError) as cause:
            self._check_usable()
            if type(cause).__module__.startswith("anyio"):  # Older versions of httpx let these through.
                raise httpx.ReadError(repr(cause)) from cause
            raise
        finally:
            self._opener = None

        self._chunks = self._response.aiter_bytes()
        return self._response

    async def read(self) -> bytes:
        self._check_usable()
        chunk = await anext(self._chunks, b"")
        self._check_usable()
        self.reusable = not chunk
        return chunk

    def abort(self) -> None:
        super().abort()

        # A task that is still connecting has no socket to shut down. Canceling it is the last resort,
        # because anyio drops a cancellation, or leaks the socket, just as the connection is made.
        if self._opener and not (loop := self._opener.get_loop()).is_closed():
            loop.call_later(CANCEL_INTERVAL, self._cancel_opener)

    async def close(self) -> None:
        with suppress(Exception):  # The connection may be broken in any way.
            if self._response:
                await self._response.aclose()
        with suppress(Exception):
            if self._stream:
                await self._stream.aclose()

    def _cancel_opener(self) -> None:
        if self._opener:
            self._opener.cancel()
            self.abort()

    async def _trace(self, event: str, info: dict[str, Any]) -> None:
        self._record_socket(event, info)


Connection: TypeAlias = BlockingConnection | AsyncConnection
