"""One request to one endpoint, and what its response reveals about the endpoint."""

from __future__ import annotations

import json
import math
import re
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import urlencode

import httpx

from ._cluster import PROBE_INTERVAL, Cluster, Endpoint
from ._connection import Connection
from ._errors import ATTEMPT_REFUSED, ClosedError, StarlingError, UnavailableError, error_for, has_type

MAX_RESPONSE_BYTES = 160 << 20  # This fits 100 siblings of 1 MiB in base64.
MAX_HEDGED_BYTES = 64 << 10
MAX_HEDGED_OPERATIONS = 32
MAX_HEDGED_LISTING = 100
MAX_CLOCK_LEAD = 2  # A node refuses an attempt that was sent more seconds than this in its future.
# In a request, this header makes the nodes of other clusters respond with 421. They would not recognize a retry.
CLUSTER_HEADER = "x-starling-cluster"
DEFAULT_HEADERS = {"accept": "*/*", "accept-encoding": "gzip", "user-agent": "starling-python"}


@dataclass
class Request:
    """What every attempt sends. Parameters and headers that are None are omitted."""

    method: str
    path: str
    params: dict[str, str | None]
    headers: dict[str, str | None] = field(default_factory=dict)
    body: bytes = b""
    write: bool = False
    fresh_keys: bool = False  # No earlier call has sent the request's idempotency keys.
    wait: float = 0  # How long the node may hold the request.
    bucket: str = ""  # The path of the bucket, if the request names its keys. A listing does not.
    operations: int = 1
    small_range: bool = False  # The request lists a few keys with a prefix.
    probe: bool = False  # Any response counts as success, except a 421 or a proxy's temporary error.
    stream: bool = False  # The caller reads the body.

    @property
    def large(self) -> bool:
        return len(self.body) > MAX_HEDGED_BYTES or self.operations > MAX_HEDGED_OPERATIONS

    @property
    def quick(self) -> bool:
        """Whether a healthy node responds within the hedge delay."""
        return self.probe or self.small_range or bool(self.bucket and not self.wait and not self.large)

    @property
    def conditional(self) -> bool:
        return bool(self.headers.get("if-match") or self.headers.get("if-none-match"))


class Response(NamedTuple):
    status: int
    headers: httpx.Headers
    body: bytes


@dataclass(eq=False)
class Attempt:
    """`run` makes the attempt, and sets `response` or `error`. All times are in seconds."""

    cluster: Cluster
    endpoint: Endpoint
    request: Request
    headers: dict[str, str]
    limit: float  # How long the node may be silent.
    deadline: float  # When even a transfer that makes progress must end.
    window: float  # How long the node has to order a write. After this time, a quick request is slow.
    hedge: bool = False  # It was sent because another attempt was slow.
    racing: bool = False  # That attempt is still running.
    abandon_after: float = math.inf
    fresh_connection: bool = False
    survives_close: bool = False

    def __post_init__(self) -> None:
        self.start = time.monotonic()
        self.took = 0.0  # The time until the headers arrived, or until the attempt failed.
        self.response: Response | None = None  # It has no body until `run` returns.
        self.error: StarlingError | None = None
        self.retry_after = 0
        self.abandoned = False
        self._aborted = False
        self._offset = self.cluster.clock_offset(self.endpoint)
        self._pool = self.cluster.io.pool()
        self._connection: Connection | None = None
        self._timeouts = {
            "connect": min(self.limit, self.abandon_after, self.cluster.attempt_timeout),
            "write": min(self.limit, self.abandon_after),
            "read": min(self.limit, self.abandon_after),
        }
        self._http_request = self._build()

    @property
    def has_window(self) -> bool:
        return self.request.write and bool(self.request.bucket)

    def window_end(self) -> float:
        """Return the monotonic time after which the node can no longer order this write."""
        # A later response may have shown that the attempt overestimated the node's clock.
        lead = self._offset - self.cluster.clock_offset(self.endpoint)
        return self.start + self.window + min(max(lead, 0), MAX_CLOCK_LEAD) + 0.001

    async def run(self) -> None:
        streaming = False
        try:
            self.response = response = await self._open()
            succeeded = _is_success(self.request, response)
            streaming = succeeded and self.request.stream and not self._aborted
            if not streaming:
                self.response = response = Response(response.status, response.headers, await self._read_all())
            if not succeeded:
                raise self._record_rejection(response)
        except StarlingError as error:
            self.error, self.took = error, self.took or time.monotonic() - self.start
        finally:
            if not streaming:
                self.release()

        if self.request.quick and not self.request.probe:
            if not self.error or has_type(self.error, ATTEMPT_REFUSED):
                latency = self.cluster.writes if self.request.write else self.cluster.reads
                latency.record(self.endpoint, self.took)

    async def read(self) -> bytes:
        """Return the next chunk of the body, or no bytes at its end."""
        assert self._connection
        with self._receiving():
            chunk = await self._connection.read()
            if chunk and time.monotonic() > self.deadline:
                raise httpx.ReadTimeout("the response is arriving too slowly")
        return chunk

    def abort(self) -> None:
        """Make `run` return soon, and free the connection."""
        self._aborted = True
        if self._connection:
            self._connection.abort()
        if self.request.stream and self.response and _is_success(self.request, self.response):
            self.release()  # `run` has already returned.

    def release(self) -> None:
        connection, self._connection = self._connection, None
        if connection:
            self._pool.release(connection)

        # An attempt that was canceled early says nothing about its endpoint.
        if time.monotonic() < self.endpoint.response_due == self.start + self.window:
            self.endpoint.response_due = math.inf

    def _is_closed(self) -> bool:
        return self.cluster.io.closed and not self.survives_close

    async def _open(self) -> Response:
        endpoint = self.endpoint
        # Whatever broke one connection may have broken the idle connections too.
        fresh = self.fresh_connection or endpoint.failures > 0
        self._connection = self._pool.acquire(endpoint.url, endpoint.proxy, fresh=fresh)
        self._connection.survives_close = self.survives_close
        if self._aborted or self._is_closed():  # From here on, closing the client aborts the connection.
            raise ClosedError("the client is closed")

        if self.request.quick:
            endpoint.response_due = min(endpoint.response_due, self.start + self.window)
        with self._receiving():
            received = await self._connection.open(self._http_request)

        self.took = time.monotonic() - self.start
        self._timeouts["read"] = self.limit  # httpx reads this value again for the body.
        response = Response(received.status_code, received.headers, b"")
        self._record_response(response)
        return response

    async def _read_all(self) -> bytes:
        body = bytearray()
        while chunk := await self.read():
            body += chunk
            if len(body) > MAX_RESPONSE_BYTES:
                message = f"the response exceeds {MAX_RESPONSE_BYTES} bytes"
                raise StarlingError(message, maybe_applied=self.request.write)
        return bytes(body)

    @contextmanager
    def _receiving(self) -> Iterator[None]:
        """Report a network error as an UnavailableError, and suspend the endpoint if it is at fault."""
        try:
            yield
        except (httpx.RequestError, OSError) as cause:  # httpx lets some ssl.SSLErrors through.
            sent = not isinstance(cause, (httpx.ConnectError, httpx.ConnectTimeout, httpx.ProxyError))
            unknown = self.request.write and sent
            if self._is_closed():
                raise ClosedError("the client was closed during the call", maybe_applied=unknown) from None

            timed_out = isinstance(cause, httpx.TimeoutException)
            self.abandoned = timed_out and not self.response and self.abandon_after < self.limit
            if not self.abandoned and not self._aborted:
                self.endpoint.suspend(0.5 * 2 ** min(self.endpoint.failures, 10))
                self.endpoint.failures += 1
            raise UnavailableError(f"{self.endpoint}: {cause!r}", maybe_applied=unknown) from cause

    def _record_response(self, response: Response) -> None:
        endpoint, headers = self.endpoint, response.headers
        endpoint.check_overdue()
        endpoint.response_due, endpoint.responded_at = math.inf, time.monotonic()
        if endpoint.failures:
            endpoint.failures, endpoint.suspended_until = 0, -math.inf

        # A hedge that a balancer sends to another site must not move the client there.
        if not (self.hedge and endpoint.cluster_id):
            self.cluster.record_id(endpoint, headers.get(CLUSTER_HEADER))

        node_ms = headers.get("starling-time", "")
        if node_ms.isdecimal() and (self.has_window or self.request.probe):
            self.cluster.record_clock(endpoint, int(node_ms), self.start)
        if node_ms and self.has_window:
            refused = "starling-hedge" in headers
            if refused or response.status <= 300:
                self.cluster.record_bucket(self.request.bucket, accepts_hedges=not refused)

    def _record_rejection(self, response: Response) -> StarlingError:
        error = error_for(response.status, _problem(response), write=self.request.write)
        if self.endpoint.proxy and not error.problem:
            error.args = (f"{self.endpoint}: {error.args[0]}",)
        self.cluster.budget.record_error(error)

        with suppress(ValueError):
            self.retry_after = int(response.headers.get("retry-after", 0))
        if self.retry_after and not error.maybe_applied and "required" not in error.problem:
            self.endpoint.suspend(self.retry_after)  # The cause is this node, not the key's replicas.
        return error

    def _build(self) -> httpx.Request:
        request, headers = self.request, {**DEFAULT_HEADERS, **self.headers}
        if self.has_window:
            sent, window = int((self.start + self._offset) * 1000), max(int(self.window * 1000), 1)
            headers["starling-attempt"] = f"sent={sent}, window={window}" + (", hedge" if self.racing else "")

        params = {name: value for name, value in request.params.items() if value is not None}
        query = "?" + urlencode(params, errors="surrogateescape") if params else ""
        built = httpx.Request(
            request.method,
            self.endpoint.url + request.path + query,
            headers=[_encode_header(name, value.strip()) for name, value in headers.items()],
            content=request.body,
            extensions={"timeout": self._timeouts},
        )
        if request.large:
            built.stream = _Upload(request.body, self.deadline)
        return built


class _Upload(httpx.SyncByteStream, httpx.AsyncByteStream):
    """A body that is sent in pieces, so that the write timeout limits silence instead of the whole upload."""

    def __init__(self, body: bytes, deadline: float) -> None:
        self._body, self._deadline = body, deadline

    def __iter__(self) -> Iterator[bytes]:
        for offset in range(0, len(self._body), MAX_HEDGED_BYTES):
            if time.monotonic() > self._deadline:
                raise httpx.WriteTimeout("the request is being sent too slowly")
            yield self._body[offset : offset + MAX_HEDGED_BYTES]

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for piece in self:
            yield piece


def probe_slow_endpoints(cluster: Cluster) -> None:
    """Start the probes that are due. Calls trigger them, so an idle client has no background work."""
    now = time.monotonic()
    for endpoint in cluster.endpoints:
        endpoint.check_overdue()
        if endpoint.slow and now >= endpoint.probe_at:
            # Unlike a flag, this time also expires if a fork or the end of an event loop loses the probe.
            endpoint.probe_at = now + cluster.attempt_timeout + PROBE_INTERVAL
            with suppress(RuntimeError):  # No thread can start while the interpreter exits.
                cluster.io.spawn(_probe(cluster, endpoint))


async def _probe(cluster: Cluster, endpoint: Endpoint) -> None:
    request, limit = Request("GET", "/readyz", {}, probe=True), cluster.attempt_timeout
    delay = max(cluster.reads.hedge_delay, cluster.writes.hedge_delay)
    attempt = Attempt(cluster, endpoint, request, {}, limit, time.monotonic() + limit, delay, hedge=True)
    await attempt.run()

    endpoint.probe_at = time.monotonic() + PROBE_INTERVAL
    if not attempt.response or attempt.response.status >= 500:  # A proxy may not forward this path.
        return
    if attempt.took <= delay:
        endpoint.slow, endpoint.recovered_at = False, time.monotonic()
    else:  # If the whole network has become slow, avoided endpoints provide no other samples.
        cluster.reads.record(endpoint, attempt.took)
        cluster.writes.record(endpoint, attempt.took)


def _encode_header(name: str, value: str) -> tuple[bytes, bytes]:
    # httpx would report these mistakes as transport errors, whose outcome is unknown.
    if not re.fullmatch(r"[\w!#$%&'*+.^`|~-]+", name, re.ASCII) or re.search(r"[\0-\10\12-\37\177]", value):
        raise ValueError(f"header {name!r} has an invalid name, or a control character in its value")
    return name.encode(), value.encode()


def _is_success(request: Request, response: Response) -> bool:
    if request.probe and response.status != 421:
        return CLUSTER_HEADER in response.headers or response.status not in (429, 502, 503, 504)
    if response.status == 404:  # A 404 without a context is for an unknown path, not an absent key.
        return not request.write and "x-starling-context" in response.headers
    return response.status <= 300 or (response.status == 304 and request.wait > 0)


def _problem(response: Response) -> Mapping[str, Any]:
    if response.headers.get("content-type", "").startswith("application/problem+json"):
        with suppress(ValueError, TypeError):
            return dict(json.loads(response.body))
    return {}
