"""Byte streams: a blocking socket, a socket for asyncio, and TLS on top of any stream.

Every failure is an OSError, and a timeout is a TimeoutError. All times are in seconds.
"""

from __future__ import annotations

import asyncio
import math
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple, Protocol, TypeVar, cast

from ._clock import call_later, time, was_paused

T = TypeVar("T")

CHUNK_BYTES = 64 << 10
PAUSE_GRACE = 0.25  # After this process was paused, a peer has this long to respond.


class Watchdog(NamedTuple):
    """A socket calls `check` if one of its waits lasts for `delay`, and then continues to wait.

    `check` returns the time after which to call it again, or raises TimeoutError to end the wait.
    Only the socket can tell a silent peer from an application that was too busy to read the response.
    """

    delay: float
    check: Callable[[], float]
    connect_limit: Callable[[], float]  # A blocking connect cannot be checked, and has this timeout instead.


class Stream(Protocol):
    async def send(self, data: bytes, timeout: float) -> None: ...

    async def receive(self, timeout: float) -> bytes:
        """Return the next bytes, or no bytes once the peer has closed the stream."""


class Socket(Stream, Protocol):
    watchdog: Watchdog | None

    async def connect(self, host: str, port: int, timeout: float) -> None: ...

    def is_quiet(self) -> bool:
        """Report whether the peer has neither sent anything nor closed the socket."""

    def abort(self) -> None:
        """End the connection, even if a forked child has a copy of it, and wake whoever waits for it."""

    def close(self) -> None:
        """Free the descriptor, without affecting the copies of other processes."""


class BlockingSocket:
    """Its coroutines block instead of suspending. Another thread may call only `abort`."""

    def __init__(self) -> None:
        self.watchdog: Watchdog | None = None
        self._socket: socket.socket | None = None

    async def connect(self, host: str, port: int, timeout: float) -> None:
        limit = min(timeout, self.watchdog.connect_limit()) if self.watchdog else timeout
        due = time.monotonic() + limit
        try:
            self._socket = socket.create_connection((host, port), limit)
        except TimeoutError:
            if limit == timeout or not was_paused(due):
                raise
            self._socket = socket.create_connection((host, port), limit)  # See `_receive_within`.

        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    async def send(self, data: bytes, timeout: float) -> None:
        self._with_timeout(timeout).sendall(data)

    async def receive(self, timeout: float) -> bytes:
        delay = self.watchdog.delay if self.watchdog else math.inf
        while self.watchdog and delay < timeout:
            with suppress(TimeoutError):
                return self._receive_within(delay)
            timeout -= delay
            delay = self.watchdog.check()
        return self._receive_within(timeout)

    def _receive_within(self, timeout: float) -> bytes:
        try:
            return self._with_timeout(timeout).recv(CHUNK_BYTES)
        except TimeoutError:
            if self.is_quiet():
                raise

        # After blocking code, gevent may run its timers before it reads its sockets.
        return self._with_timeout(timeout).recv(CHUNK_BYTES)

    def is_quiet(self) -> bool:
        try:
            self._with_timeout(0).recv(1, socket.MSG_PEEK)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def abort(self) -> None:
        if self._socket:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)  # Unlike closing a socket, this wakes its reader.

    def close(self) -> None:
        if self._socket:
            self._socket.close()

    def _with_timeout(self, timeout: float) -> socket.socket:
        assert self._socket
        if self._socket.gettimeout() != timeout:
            self._socket.settimeout(timeout)
        return self._socket


class AsyncSocket(asyncio.Protocol):
    """It belongs to one event loop, and serves one task at a time."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.watchdog: Watchdog | None = None
        self._loop = loop
        self._connecting: asyncio.Task[Any] | None = None
        self._transport: asyncio.Transport | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._received = b""
        self._is_writable = True
        self._has_ended = False
        self._error: BaseException | None = None

    async def connect(self, host: str, port: int, timeout: float) -> None:
        self._connecting = task = self._loop.create_task(self._loop.create_connection(lambda: self, host, port))
        task.add_done_callback(self._finish_connecting)
        await self._wait(lambda: not self._connecting, timeout)
        self._check()

    async def send(self, data: bytes, timeout: float) -> None:
        assert self._transport
        if not self._has_ended:
            self._transport.write(data)
            await self._wait(lambda: self._is_writable, timeout)
        if self._has_ended:
            raise self._error or BrokenPipeError("the connection is closed")

    async def receive(self, timeout: float) -> bytes:
        assert self._transport
        await self._wait(lambda: bool(self._received), timeout)

        data, self._received = self._received, b""
        if not data:
            self._check()
        elif len(data) >= CHUNK_BYTES and not self._has_ended:
            self._transport.resume_reading()
        return data

    def is_quiet(self) -> bool:
        return not self._received and not self._has_ended

    def abort(self) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            self._end(ConnectionAbortedError("the request was aborted"))
            if self._connecting:
                self._connecting.cancel()

        if self._transport and not self._transport.is_closing():
            descriptor = self._transport.get_extra_info("socket").fileno()
            with suppress(OSError), socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as duplicate:
                duplicate.shutdown(socket.SHUT_RDWR)  # The sockets of uvloop have no such method.
            with suppress(RuntimeError):
                self._transport.abort()

    def close(self) -> None:
        """Do nothing, because a forked child shares the selector of its parent's loop."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._has_ended:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        assert self._transport
        self._received += data
        if len(self._received) >= CHUNK_BYTES:
            self._transport.pause_reading()
        self._wake()

    def eof_received(self) -> None:
        assert self._transport
        self._end(None)
        self._transport.abort()  # Closing it would wait until the peer has read the rest of an upload.

    def connection_lost(self, error: Exception | None) -> None:
        self._end(error)

    def pause_writing(self) -> None:
        self._is_writable = False

    def resume_writing(self) -> None:
        self._is_writable = True
        self._wake()

    def _finish_connecting(self, task: asyncio.Task[Any]) -> None:
        self._connecting = None
        if error := ConnectionAbortedError("the request was aborted") if task.cancelled() else task.exception():
            self._end(error)
        self._wake()

    def _end(self, error: BaseException | None) -> None:
        self._has_ended, self._error = True, self._error or error
        self._wake()

    def _check(self) -> None:
        if self._error:
            raise self._error

    def _wake(self) -> None:
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait(self, is_ready: Callable[[], bool], timeout: float) -> None:
        """Wait until the condition holds or the connection has ended."""
        delay = self.watchdog.delay if self.watchdog else math.inf
        while self.watchdog and delay < timeout:
            if await self._wait_within(is_ready, delay):
                return
            timeout -= delay
            delay = self.watchdog.check()

        if not await self._wait_within(is_ready, timeout):
            raise TimeoutError("timed out")

    async def _wait_within(self, is_ready: Callable[[], bool], timeout: float) -> bool:
        deadline, grace = time.monotonic() + timeout, min(timeout, PAUSE_GRACE)
        while not is_ready() and not self._has_ended:
            if grace and was_paused(deadline):  # Connecting, for example, needs several turns of the loop.
                deadline, grace = time.monotonic() + grace, 0
            if (left := deadline - time.monotonic()) <= 0:
                return False

            self._waiter = self._loop.create_future()
            timer = call_later(self._loop, left, self._wake)
            try:
                await self._waiter
            finally:
                timer.cancel()
        return True


class TLS:
    """It encrypts in memory, so that it works on both kinds of socket, and inside a proxy's TLS."""

    def __init__(self, stream: Stream, context: ssl.SSLContext, host: str) -> None:
        self._stream = stream
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)

    async def handshake(self, timeout: float) -> None:
        await self._complete(self._session.do_handshake, timeout)

    async def send(self, data: bytes, timeout: float) -> None:
        await self._complete(lambda: self._session.write(data), timeout)

    async def receive(self, timeout: float) -> bytes:
        try:
            return await self._complete(lambda: self._session.read(CHUNK_BYTES), timeout)
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError):  # HTTP notices if its response was cut off.
            return b""

    async def _complete(self, operation: Callable[[], T], timeout: float) -> T:
        while True:
            try:
                result = operation()
                break
            except ssl.SSLWantReadError:
                await self._flush(timeout)

            if data := await self._stream.receive(timeout):
                self._incoming.write(data)
            else:
                self._incoming.write_eof()

        await self._flush(timeout)
        return result

    async def _flush(self, timeout: float) -> None:
        if data := self._outgoing.read():
            await self._stream.send(data, timeout)
