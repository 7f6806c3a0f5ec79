"""One HTTP/1.1 connection, which can be aborted at any point. httptools parses its responses.

Every failure is an OSError, and a timeout is a TimeoutError. All times are in seconds.
"""

# Older versions of httptools have no types.
# mypy: disable-error-code="import"

from __future__ import annotations

import functools
import ipaddress
import os
import ssl
import urllib.request
import zlib
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import quote, unquote, urlsplit

import httptools

from ._clock import time
from ._sockets import CHUNK_BYTES, TLS, Socket, Stream, Watchdog

MAX_HEAD_BYTES = 256 << 10


class Address:
    """The parts of the URL of an endpoint or a forward proxy."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.url = url
        self.is_secure = parts.scheme == "https"
        self.host = (parts.hostname or "").encode("idna").decode()
        self.port = parts.port or (443 if self.is_secure else 80)
        self.path = quote(parts.path, safe="/%:@!$&'()*+,;=")

        host = f"[{self.host}]" if ":" in self.host else self.host
        self.host_and_port = f"{host}:{self.port}"
        self.authority = self.host_and_port if parts.port else host

        user = f"{unquote(parts.username or '')}:{unquote(parts.password or '')}"
        self.credentials = "Basic " + b64encode(user.encode()).decode() if parts.username else None


class Proxy(Address):
    """A forward proxy. The caller's CAs and certificate are meant for the cluster, so it has its own context."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.tls = ssl.create_default_context() if self.is_secure else None


# Loading the CAs takes longer than the hedge delay, so all endpoints and connections share the result.
_proxy_at = functools.lru_cache(Proxy)


def find_proxy(address: Address) -> Proxy | None:
    """Return the proxy that the environment names. A proxy cannot reach this machine's loopback addresses."""
    proxies = urllib.request.getproxies()
    url = proxies.get("https" if address.is_secure else "http") or proxies.get("all")
    if not url or address.host == "localhost" or urllib.request.proxy_bypass(address.authority):
        return None

    for network in ["127.0.0.0/8", "::1", *proxies.get("no", "").split(",")]:
        with suppress(ValueError):  # The host or the entry is a name.
            if ipaddress.ip_address(address.host) in ipaddress.ip_network(network.strip(), strict=False):
                return None

    scheme, has_scheme, _ = url.partition("://")
    if has_scheme and scheme not in ("http", "https"):
        raise ValueError(f"the proxy in the environment uses {scheme}; use http or https, or set NO_PROXY")
    return _proxy_at(url if has_scheme else "http://" + url)


class _Response:
    """Collects the events of httptools for one response."""

    def __init__(self) -> None:
        self.status = 0  # It is set once all headers have arrived.
        self.headers: dict[str, str] = {}
        self.chunks: list[bytes] = []
        self.is_complete = False
        self.keeps_connection = False
        self._parser: Any = httptools.HttpResponseParser(self)

    def feed(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as cause:
            if not self.is_complete:
                raise ConnectionError(f"the response is not valid HTTP: {cause}") from cause
            self.keeps_connection = False

        if self.is_complete:
            self._parser = None  # The cycle would keep the response until the next garbage collection.

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ValueError("a second response follows")  # httptools stops, and raises its own error.

    def on_header(self, raw_name: bytes, raw_value: bytes | None) -> None:
        name, value = raw_name.decode("latin-1").lower(), (raw_value or b"").decode(errors="replace").strip(" \t")
        if not self.status:  # Trailers are ignored.
            self.headers[name] = f"{self.headers[name]}, {value}" if name in self.headers else value

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status >= 200:
            self.status = status
        else:
            self.headers = {}

    def on_body(self, chunk: bytes) -> None:
        self.chunks.append(chunk)

    def on_message_complete(self) -> None:
        self.is_complete, self.keeps_connection = bool(self.status), self._parser.should_keep_alive()


class Connection:
    """It carries one request at a time, and connects with the first."""

    def __init__(self, address: Address, proxy: Proxy | None, tls: ssl.SSLContext, socket: Socket) -> None:
        self.url = address.url
        self.aborted = False
        self.reusable = False  # Whether the last response was read to its end.
        self.may_have_sent = False  # Whether any part of the last request may have left.
        self.survives_close = False  # Whether the request releases a lock.
        self.idle_since = 0.0

        self._address, self._proxy, self._tls = address, proxy, tls
        self._socket = socket
        self._stream: Stream | None = None
        self._pid = os.getpid()
        self._encoding = ""
        self._decompressor: Any = None  # It is created with the first bytes of a compressed body.

        # A proxy reads a plain request itself, and so needs its whole URL.
        self._prefix, self._fixed_headers = address.path, f"host: {address.authority}\r\n"
        if proxy and not address.is_secure:
            self._prefix = f"http://{address.authority}{address.path}"
            self._fixed_headers += _proxy_authorization(proxy)

    def set_watchdog(self, watchdog: Watchdog | None) -> None:
        self._socket.watchdog = watchdog

    async def connect(self, timeout: float) -> None:
        """Open the connection, unless it is open already."""
        self.may_have_sent = False
        if self._stream:
            return

        first_hop = self._proxy or self._address
        await self._socket.connect(first_hop.host, first_hop.port, timeout)
        self._check_usable()  # A blocking socket cannot be aborted while it connects.

        stream = await self._secure(self._socket, first_hop, timeout)
        if self._proxy and self._address.is_secure:
            await self._open_tunnel(stream, self._proxy, timeout)
            stream = await self._secure(stream, self._address, timeout)
        self._stream = stream

    async def send(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes, timeout: float, deadline: float
    ) -> None:
        """Send a request. The timeout limits silence, and the monotonic deadline the whole upload."""
        assert self._stream
        self._check_usable()

        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        length = "" if method == "GET" else f"content-length: {len(body)}\r\n"
        head = f"{method} {self._prefix}{target} HTTP/1.1\r\n{self._fixed_headers}{lines}{length}\r\n".encode()

        self.may_have_sent = True
        try:
            await self._stream.send(head + body[:CHUNK_BYTES], timeout)
            for offset in range(CHUNK_BYTES, len(body), CHUNK_BYTES):
                if time.monotonic() > deadline:
                    raise TimeoutError("the request is being sent too slowly")
                await self._stream.send(body[offset : offset + CHUNK_BYTES], timeout)
        except ConnectionError:
            pass  # The server may have rejected the request early, and its response can still be read.

    async def read_head(self, timeout: float) -> tuple[int, dict[str, str]]:
        """Return the status and the headers of the response. The names are in lower case."""
        assert self._stream
        self._response = response = await self._receive_head(self._stream, timeout)

        # The requests do not ask for compression, but a proxy may apply it anyway.
        self._encoding = response.headers.get("content-encoding", "").lower()
        self._decompressor = None
        return response.status, response.headers

    async def read(self, timeout: float) -> bytes:
        """Return the next chunk of the body, or no bytes at its end."""
        assert self._stream
        response = self._response
        while not (chunk := self._take_chunks()) and not response.is_complete:
            self._check_usable()
            if data := await self._stream.receive(timeout):
                response.feed(data)
                continue

            self._check_usable()  # An aborted body without a length would look complete.
            if "content-length" in response.headers or "transfer-encoding" in response.headers:
                raise ConnectionError("the connection was closed in the middle of the response")
            response.is_complete = True

        if not chunk and self._decompressor and not self._decompressor.eof:
            raise ConnectionError("the compressed response was cut off")
        self.reusable = not chunk and response.keeps_connection
        return chunk

    def is_quiet(self) -> bool:
        """Report whether an idle connection is still open."""
        return self._socket.is_quiet()

    def abort(self) -> None:
        """Make the current request fail. Any thread may abort a blocking connection."""
        self.aborted = True
        if self._pid == os.getpid():
            self._socket.abort()

    def close(self) -> None:
        self.abort()
        self._socket.close()

    def _check_usable(self) -> None:
        if self._pid != os.getpid():
            raise ConnectionError("the connection was opened before the process forked")
        if self.aborted:
            raise ConnectionAbortedError("the request was aborted")

    def _take_chunks(self) -> bytes:
        chunk = b"".join(self._response.chunks)
        self._response.chunks.clear()
        if not chunk or self._encoding in ("", "identity"):
            return chunk

        # zlib recognizes gzip and deflate by their headers, and rejects every other encoding.
        self._decompressor = self._decompressor or zlib.decompressobj(32 + zlib.MAX_WBITS)
        try:
            return bytes(self._decompressor.decompress(chunk))
        except zlib.error as cause:
            raise ConnectionError(f"the response cannot be decompressed as {self._encoding}: {cause}") from cause

    async def _secure(self, stream: Stream, peer: Address, timeout: float) -> Stream:
        if not peer.is_secure:
            return stream

        secure = TLS(stream, peer.tls if isinstance(peer, Proxy) and peer.tls else self._tls, peer.host)
        await secure.handshake(timeout)
        return secure

    async def _open_tunnel(self, stream: Stream, proxy: Address, timeout: float) -> None:
        target = self._address.host_and_port
        request = f"CONNECT {target} HTTP/1.1\r\nhost: {target}\r\n{_proxy_authorization(proxy)}\r\n"
        await stream.send(request.encode(), timeout)

        if (status := (await self._receive_head(stream, timeout)).status) >= 300:
            raise ConnectionRefusedError(f"the proxy responded to CONNECT with status {status}")

    async def _receive_head(self, stream: Stream, timeout: float) -> _Response:
        response, size = _Response(), 0
        while not response.status:
            if size > MAX_HEAD_BYTES:
                raise ConnectionError(f"the headers of the response exceed {MAX_HEAD_BYTES} bytes")
            if not (data := await stream.receive(timeout)):
                raise ConnectionError("the connection was closed without a response")

            response.feed(data)
            size += len(data)
        return response


def _proxy_authorization(proxy: Address) -> str:
    return f"proxy-authorization: {proxy.credentials}\r\n" if proxy.credentials else ""
