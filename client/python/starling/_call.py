"""Sending requests: the choice of endpoints, retries, and what is known about a write's outcome."""

from __future__ import annotations

import json
import logging
import math
import random
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import urlencode

import httpx

from ._errors import AccessError, ConditionFailedError, StarlingError, UnavailableError, error_for
from ._io import IO, Stream
from ._values import format_duration

log = logging.getLogger("starling")

# All times are in seconds.
MAX_TIMEOUT = 29 * 60  # The cluster recognizes a retried increment for 30 minutes.
MAX_BACKOFF = 2
MAX_SUSPENSION = 15
SLACK = 0.5  # An attempt outlasts the server's timeout, so that the server can report the outcome.
MAX_RESPONSE_BYTES = 160 << 20  # This fits 100 siblings of 1 MiB in base64.
# In a request, this header makes the nodes of other clusters respond with 421. They would not recognize a retry.
CLUSTER_HEADER = "x-starling-cluster"


@dataclass(eq=False)
class Endpoint:
    url: str
    failures: int = 0
    suspended_until: float = -math.inf
    cluster_id: str | None = None  # The cluster that last responded here.
    hides_cluster: bool = False  # It did not report its cluster when it was asked.

    def suspend(self, seconds: float) -> None:
        self.suspended_until = time.monotonic() + min(seconds, MAX_SUSPENSION)


@dataclass
class Cluster:
    io: IO
    endpoints: list[Endpoint]
    token: str | Callable[[], str] | None
    timeout: float
    attempt_timeout: float
    id: str | None = None

    def record_id(self, endpoint: Endpoint, reported: str | None) -> None:
        """Stay with the first cluster that responds, until one of its endpoints leads to another cluster."""
        if reported:
            if self.id in (None, endpoint.cluster_id):
                self.id = reported
            endpoint.cluster_id = reported


@dataclass
class Request:
    """What every attempt sends. Parameters and headers that are None are omitted."""

    method: str
    path: str
    params: dict[str, str | None]
    headers: dict[str, str | None] = field(default_factory=dict)
    body: bytes | None = None
    write: bool = False
    fresh_keys: bool = False  # No earlier call has sent the request's idempotency keys.
    wait: float = 0  # How long the node may hold the request.


class Response(NamedTuple):
    status: int
    headers: httpx.Headers
    body: bytes


class Call:
    """A series of attempts with one deadline. It stays with an endpoint until that endpoint fails."""

    def __init__(
        self, cluster: Cluster, timeout: float | None = None, attempt_timeout: float | None = None
    ) -> None:
        self._cluster = cluster
        self._deadline = time.monotonic() + (cluster.timeout if timeout is None else timeout)
        self._attempt_timeout = attempt_timeout or cluster.attempt_timeout
        self._created = time.time()
        self._endpoints = random.sample(cluster.endpoints, len(cluster.endpoints))
        self._tried: set[Endpoint] = set()
        self._pauses = 0
        self._retry_after = 0
        self._reauthenticated = False
        self._attempt_start = 0.0
        self._cluster_id: str | None = None  # The only cluster that may execute this call.
        self._began: float | None = None  # The start of the first attempt that may have been applied.
        self.maybe_applied = False  # Whether a failed attempt of the last request may have been applied.

    async def send(self, request: Request) -> Response:
        """Return the response of the first attempt that succeeds. An absent key counts as success."""
        request.params["timeout"] = format_duration(self._attempt_timeout)
        self.maybe_applied = False
        if not self._has_time(0):  # For example, the callback of an update has used up the time.
            raise UnavailableError("the call timed out before its next request was sent")
        reported: StarlingError | None = None
        while True:
            limit = min(self._attempt_timeout + SLACK + request.wait, self._deadline - time.monotonic())
            try:
                stream = await self.open(request, max(limit, 0.001))
                return Response(stream.status, stream.headers, await self._read_all(request, stream, limit))
            except StarlingError as error:
                if error.maybe_applied:
                    self.record_unknown_outcome()
                retry = await self.wait_to_retry(error)
                # An error response says more than a later connection failure.
                if error.status or not reported or not reported.status or type(reported) is not type(error):
                    reported = error
            if not retry:
                # A failed condition proves that the earlier attempts were not applied either.
                reported.maybe_applied = self.maybe_applied and not isinstance(reported, ConditionFailedError)
                raise reported

    def record_unknown_outcome(self) -> None:
        """Record that the last attempt may have been applied, which makes later attempts retries."""
        self.maybe_applied = True
        if self._began is None:
            self._began = self._attempt_start

    def forget_write(self) -> None:
        """Prepare for a write with a new idempotency key."""
        self._began = None

    def reset_backoff(self) -> None:
        self._tried.clear()
        self._reauthenticated = False
        self._pauses = 0

    async def open(self, request: Request, limit: float) -> Stream:
        """Make one attempt, in which the node may be silent for `limit` seconds."""
        self._endpoints.sort(key=self._rank)
        endpoint = self._endpoints[0]
        self._attempt_start, self._retry_after = time.monotonic(), 0
        if request.write and not self._cluster.id and len(self._endpoints) > 1 and not endpoint.hides_cluster:
            # If the response to the write were lost, its retry could otherwise go to another cluster.
            probe = await self._send_to(endpoint, Request("GET", "/healthz", {}), limit)
            await probe.close()
            endpoint.hides_cluster = probe.status < 500 and CLUSTER_HEADER not in probe.headers
            limit = max(self._attempt_start + limit - time.monotonic(), 0.001)
        stream = await self._send_to(endpoint, request, limit)
        if endpoint.failures:
            endpoint.failures, endpoint.suspended_until = 0, -math.inf
        if _is_success(request, stream):
            return stream
        body = await self._read_all(request, stream, limit)
        error = error_for(stream.status, _problem(stream, body), write=request.write)
        with suppress(ValueError):
            self._retry_after = int(stream.headers.get("retry-after", 0))
        if self._retry_after and not error.maybe_applied and "required" not in error.problem:
            endpoint.suspend(self._retry_after)  # The cause is this node, not the key's replicas.
        raise error

    async def _send_to(self, endpoint: Endpoint, request: Request, limit: float) -> Stream:
        self._cluster_id = self._cluster_id or self._cluster.id
        with self.receiving(request):
            stream = await self._cluster.io.open(self._build(request, endpoint, limit))
        self._cluster.record_id(endpoint, stream.headers.get(CLUSTER_HEADER))
        return stream

    @contextmanager
    def receiving(self, request: Request) -> Iterator[None]:
        """Report a network error as an UnavailableError, and suspend the current endpoint."""
        endpoint = self._endpoints[0]
        try:
            yield
        except (httpx.RequestError, OSError) as cause:  # httpx lets some ssl.SSLErrors through.
            endpoint.suspend(0.5 * 2 ** min(endpoint.failures, 10))
            endpoint.failures += 1
            sent = not isinstance(cause, (httpx.ConnectError, httpx.ConnectTimeout))
            raise UnavailableError(
                f"{endpoint.url}: {cause!r}", maybe_applied=request.write and sent
            ) from cause

    async def wait_to_retry(self, error: StarlingError) -> bool:
        """Wait until the attempt that failed with `error` should be repeated, or return False."""
        endless = self._deadline == math.inf
        if error.status == 401 and callable(self._cluster.token) and not self._reauthenticated:
            self._reauthenticated = True  # The token may have been replaced since the attempt began.
            return await self.pause()
        if not (isinstance(error, UnavailableError) or (endless and error.status >= 500)):
            return False
        # A stream never raises this error, so the log is the only place where an outage shows.
        log.log(logging.WARNING if endless else logging.DEBUG, "an attempt failed: %s", error)
        self._tried.add(self._endpoints[0])
        self._endpoints.append(self._endpoints.pop(0))
        can_fail_over = any(self._rank(e) == (False, False) for e in self._endpoints)
        if can_fail_over and not (error.status and error.maybe_applied):
            return self._has_time(0)
        return await self.pause()

    async def pause(self) -> bool:
        """Back off. Return False, without waiting, if no time would be left for another attempt."""
        delay = min(0.05 * 2 ** min(self._pauses, 10), MAX_BACKOFF) * random.uniform(0.5, 1)
        delay = max(delay, min(self._retry_after, 3600))
        self._pauses += 1
        if not self._has_time(delay):
            return False
        await self._cluster.io.sleep(delay)
        return self._has_time(0)

    async def _read_all(self, request: Request, stream: Stream, limit: float) -> bytes:
        body = bytearray()
        try:
            while len(body) <= MAX_RESPONSE_BYTES:
                with self.receiving(request):
                    if not (chunk := await stream.read()):
                        return bytes(body)
                    # The timeouts of httpx apply to each read separately.
                    if body and time.monotonic() > self._attempt_start + limit:
                        raise httpx.ReadTimeout("the response is arriving too slowly")
                body += chunk
        finally:
            await stream.close()
        raise StarlingError(f"the response exceeds {MAX_RESPONSE_BYTES} bytes", maybe_applied=request.write)

    def _has_time(self, delay: float) -> bool:
        # The monotonic clock stops while the machine sleeps, but the cluster still forgets the write.
        forgotten = self._began is not None and time.time() - self._created > MAX_TIMEOUT
        return time.monotonic() + delay < self._deadline and not forgotten

    def _rank(self, endpoint: Endpoint) -> tuple[bool, bool]:
        return endpoint in self._tried, time.monotonic() < endpoint.suspended_until

    def _build(self, request: Request, endpoint: Endpoint, limit: float) -> httpx.Request:
        headers = {name: value for name, value in request.headers.items() if value is not None}
        if self._cluster_id:
            headers[CLUSTER_HEADER] = self._cluster_id
        try:
            if token := self._cluster.token:
                headers["authorization"] = "Bearer " + (token() if callable(token) else token)
        except Exception as cause:
            raise AccessError(f"the token function failed: {cause!r}") from cause
        # A caller's idempotency key may be older than this call, so its age is unknown. For a
        # conditional write, an age that is too low is still safer than none.
        if self._began is None:
            if request.fresh_keys:
                headers["idempotency-age"] = "0"
        elif request.fresh_keys or "if-match" in headers or "if-none-match" in headers:
            headers["idempotency-age"] = str(max(1, round((time.monotonic() - self._began) * 1000)))
        params = {name: value for name, value in request.params.items() if value is not None}
        return self._cluster.io.http.build_request(
            request.method,
            f"{endpoint.url}{request.path}?{urlencode(params, errors='surrogateescape')}",
            headers=[_encode_header(name, value.strip()) for name, value in headers.items()],
            content=request.body,
            timeout=httpx.Timeout(limit, connect=min(limit, self._attempt_timeout)),
        )


def _encode_header(name: str, value: str) -> tuple[bytes, bytes]:
    # httpx would report these mistakes as transport errors, whose outcome is unknown.
    if not re.fullmatch(r"[\w!#$%&'*+.^`|~-]+", name, re.ASCII) or re.search(r"[\0-\10\12-\37\177]", value):
        raise ValueError(f"header {name!r} has an invalid name, or a control character in its value")
    return name.encode(), value.encode()


def _is_success(request: Request, response: Stream) -> bool:
    if response.status == 404:  # A 404 without a context is for an unknown path, not an absent key.
        return not request.write and "x-starling-context" in response.headers
    return response.status <= 300 or (response.status == 304 and request.wait > 0)


def _problem(response: Stream, body: bytes) -> Mapping[str, Any]:
    if response.headers.get("content-type", "").startswith("application/problem+json"):
        with suppress(ValueError, TypeError):
            return dict(json.loads(body))
    return {}
