"""Sending the first attempts of concurrent calls in one streamed batch. See docs/design/sharing.md.

A call joins the `Sharer` of its event loop, and waits until its `Share` wakes it. It has then either
succeeded, or is to be sent alone, or continues like any other call with a `SharedAttempt` as its first
attempt. Retries, hedges and deadlines therefore remain the business of each call.
"""

from __future__ import annotations

import asyncio
import copy
import json
import math
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ._attempt import CLUSTER_HEADER, MAX_HEDGED_OPERATIONS, NDJSON, NO_QUORUM_HEADER, Attempt, Request, Response
from ._clock import Timer, call_later, time, wait_first
from ._cluster import MAX_HEDGED_BYTES, Cluster
from ._endpoint import Endpoint
from ._errors import ClosedError, StarlingError, UnavailableError, decoding
from ._io import Pool
from ._members import maintain
from ._monitor import Monitor
from ._slots import Slot
from ._values import META_HEADER, PARTIAL_HEADER

MAX_SHARED_VALUE_BYTES = 8 << 10
MAX_SHARED_RESULT_BYTES = 64 << 10
# Calls wait for the previous request of their kind to end, but only until it is this many seconds old.
# Otherwise its callers would return one by one, and the requests would become ever smaller.
LINGER = 0.02
PAUSE = 10  # The seconds for which a kind of call goes alone after sharing has not worked for it.

OPERATIONS = {"GET": "get", "PUT": "put", "DELETE": "delete", "PATCH": "patch", "POST": "add"}
SHARED_HEADERS = frozenset(["content-type", "idempotency-key", "if-match", "prefer", "x-starling-context"])
SHARED_PARAMS = "consistency", "sloppy", "conflicts"
RESULT_HEADERS = {
    "context": "x-starling-context",
    "etag": "etag",
    "fence": "starling-fence",
    "partial_read": PARTIAL_HEADER,
    "replicas": "x-starling-replicas",
}


class Kind(NamedTuple):
    """What the calls in one request must have in common."""

    bucket: str
    write: bool
    options: tuple[str | None, ...]  # The values of SHARED_PARAMS.
    prefer: str | None
    authorization: str | None
    cluster_id: str


def can_share(request: Request) -> bool:
    """Report whether a batch can express the request, and may carry its first attempt."""
    return (
        bool(request.key and request.quick)
        and request.fresh_keys == request.write
        and len(request.body) <= MAX_SHARED_VALUE_BYTES
        and request.headers.keys() <= SHARED_HEADERS
        and request.headers.get("x-starling-context") != ""
        and request.headers.get("if-match", "*") == "*"  # The writes of a lease name an ETag, and must not wait.
    )


class Share:
    """One call's part of a shared request.

    Attributes:
        carrier: The shared request. It is None if the call was not sent, or had no effect and is to go alone.
        response: What the node would have sent to the call alone.
        error: Why the carrier has ended without that response.
    """

    def __init__(self, request: Request, kind: Kind, deadline: float, wakeup: asyncio.Future[None]) -> None:
        self.request, self.kind, self.deadline = request, kind, deadline
        self.wakeup = wakeup
        self.carrier: Carrier | None = None
        self.response: Response | None = None
        self.error: StarlingError | None = None

    def wake(self) -> None:
        if not self.wakeup.done():
            self.wakeup.set_result(None)

    def leave(self) -> None:
        """Stop waiting. The request ends once all its calls have done so."""
        if self.carrier:
            self.carrier.remove(self)


@dataclass
class _Queue:
    """The calls of one kind for one endpoint."""

    waiting: list[Share] = field(default_factory=list)
    latest: Carrier | None = None  # The request that was sent last, while it is running.
    timer: Timer | None = None


class Sharer:
    """Combines the calls of one event loop."""

    def __init__(self, cluster: Cluster, pool: Pool) -> None:
        self.cluster, self.pool = cluster, pool
        self.loop = asyncio.get_running_loop()
        self._joined: list[Share] = []
        self._queues: dict[tuple[Kind, Endpoint], _Queue] = {}
        self._paused_until: dict[tuple[str, bool], float] = {}

    def join(self, request: Request, authorization: str | None, cluster_id: str, deadline: float) -> Share:
        options = tuple(map(request.params.get, SHARED_PARAMS))
        kind = Kind(request.bucket, request.write, options, request.headers.get("prefer"), authorization, cluster_id)

        share = Share(request, kind, deadline, self.loop.create_future())
        if not self._joined:
            self.loop.call_soon(self._distribute)
        self._joined.append(share)
        return share

    def pause(self, kind: Kind) -> None:
        now = time.monotonic()
        self._paused_until = {key: until for key, until in self._paused_until.items() if until > now}
        self._paused_until[kind.bucket, kind.write] = now + PAUSE

    def finish(self, carrier: Carrier) -> None:
        """Record that a request has ended."""
        key = carrier.kind, carrier.attempt.endpoint
        if (queue := self._queues.get(key)) and queue.latest is carrier:
            queue.latest = None
            self.loop.call_soon(self._flush, key)  # Its callers run first, and may make further calls.

    def _distribute(self) -> None:
        """Queue the calls of this turn of the loop for the endpoints to which they would go alone."""
        joined, self._joined = self._joined, []
        if len(joined) == 1:
            return joined[0].wake()

        maintain(self.cluster)
        candidates, now = self.cluster.best_endpoints(), time.monotonic()
        keys = set()
        for share in joined:
            if not candidates or now < self._paused_until.get(share.kind[:2], -math.inf):
                share.wake()
                continue

            key = share.kind, min(candidates, key=self.cluster.weigher(share.request.bucket, share.request.key))
            if key not in self._queues:
                self._queues[key] = _Queue()
            self._queues[key].waiting.append(share)
            keys.add(key)

        for key in keys:
            self._flush(key)

    def _flush(self, key: tuple[Kind, Endpoint]) -> None:
        if not (queue := self._queues.get(key)):
            return
        if queue.timer:
            queue.timer.cancel()

        delay = queue.latest.attempt.start + LINGER - time.monotonic() if queue.latest else 0
        if queue.waiting and delay > 0 and len(queue.waiting) < MAX_HEDGED_OPERATIONS:
            queue.timer = call_later(self.loop, delay, self._flush, key)
            return

        waiting, queue.waiting = queue.waiting, []
        endpoint, deferred = key[1], set()
        try:
            for shares, operations in _split(waiting, min(2 * self.cluster.hedged_bytes, MAX_HEDGED_BYTES)):
                if len(shares) < 2:
                    continue

                if (slot := Slot(self.cluster)).try_acquire(endpoint):
                    queue.latest = Carrier(self, endpoint, shares, operations, slot)
                else:
                    self.pool.start(self._send_later(endpoint, shares, operations))
                    deferred.update(shares)
        finally:
            _send_alone(share for share in waiting if share not in deferred)

        if not queue.latest:
            del self._queues[key]

    async def _send_later(self, endpoint: Endpoint, shares: list[Share], operations: list[str]) -> None:
        """Send a request once there is a slot, unless the endpoint has failed or a call has ended by then."""

        def pick() -> Endpoint | None:
            is_wanted = not self.pool.closed and not any(share.wakeup.done() for share in shares)
            return endpoint if is_wanted and endpoint in self.cluster.best_endpoints() else None

        slot = Slot(self.cluster)
        try:
            if await slot.acquire(pick, min(share.deadline for share in shares)):
                Carrier(self, endpoint, shares, operations, slot)
        finally:
            if not shares[0].carrier:
                slot.release()
            _send_alone(shares)


def _send_alone(shares: Iterable[Share]) -> None:
    """Wake the calls that no request carries."""
    for share in shares:
        if not share.carrier:
            share.wake()


def _split(waiting: list[Share], max_bytes: int) -> Iterator[tuple[list[Share], list[str]]]:
    """Yield the calls and the operations of each request. Canceled calls are left out."""
    shares: list[Share] = []
    operations: list[str] = []
    size = 0
    for share in waiting:
        if share.wakeup.done():
            continue

        operation = _encode_operation(share.request)
        if len(shares) == MAX_HEDGED_OPERATIONS or size + len(operation) > max_bytes:
            yield shares, operations
            shares, operations, size = [], [], 0

        shares.append(share)
        operations.append(operation)
        size += len(operation)
    yield shares, operations


class Carrier:
    """A request that carries several calls. It is sent once, and never retried."""

    def __init__(
        self, sharer: Sharer, endpoint: Endpoint, shares: list[Share], operations: list[str], slot: Slot
    ) -> None:
        self.kind = kind = shares[0].kind
        self._sharer, self._slot = sharer, slot
        self._waiting = dict(enumerate(shares))

        params = dict(zip(SHARED_PARAMS, kind.options))
        params["timeout"] = shares[0].request.params["timeout"]
        body = ('{"operations":[' + ",".join(operations) + "]}").encode()
        request = Request("POST", kind.bucket + "/batch", params, {}, body, kind.write, bucket=kind.bucket)
        request.stream = True

        headers = {
            "accept": NDJSON,
            "content-type": "application/json",
            "idempotency-age": "0" if kind.write else None,
            "prefer": kind.prefer,
            "authorization": kind.authorization,
            CLUSTER_HEADER: kind.cluster_id,
        }
        given = {name: value for name, value in headers.items() if value}

        cluster = sharer.cluster
        limit, window = cluster.attempt_limit, cluster.hedge_delay(write=kind.write)
        self.attempt = Attempt(cluster, endpoint, request, given, limit, time.monotonic() + limit, window)
        self._timer = call_later(sharer.loop, window, self._wake_all)
        sharer.pool.start(self._run())
        for share in shares:
            share.carrier = self

    def remove(self, share: Share) -> None:
        if indexes := [i for i, waiting in self._waiting.items() if waiting is share]:
            del self._waiting[indexes[0]]
            if not self._waiting:
                self.attempt.abort()

    def _wake_all(self) -> None:
        for share in self._waiting.values():
            share.wake()

    async def _run(self) -> None:
        error: StarlingError = UnavailableError(
            f"{self.attempt.endpoint}: a shared request ended without a result", maybe_applied=self.kind.write
        )
        try:
            await self._receive()
        except (UnavailableError, ClosedError) as cause:
            error = cause
        except StarlingError as cause:  # For example, a proxy does not allow batches.
            self._sharer.pause(self.kind)
            error = UnavailableError(cause.args[0], maybe_applied=self.attempt.may_have_applied(cause))
        finally:
            self._timer.cancel()
            self.attempt.release()
            self._slot.release()
            for share in self._waiting.values():
                _fail(share, copy.copy(error), is_unknown=self.attempt.may_have_applied(error))
            self._waiting.clear()
            self._sharer.finish(self)

    async def _receive(self) -> None:
        await self.attempt.run()
        if self.attempt.error:
            raise self.attempt.error
        if not self._waiting:  # All calls were canceled as the response arrived, so `run` has closed the stream.
            return

        async for lines in self.attempt.read_lines():
            with decoding(write=self.kind.write):
                for line, doc in zip(lines, json.loads(b"[" + b",".join(lines) + b"]"), strict=True):
                    if share := self._waiting.get(doc["index"]):
                        self._deliver(share, doc, line)
                        del self._waiting[doc["index"]]

    def _deliver(self, share: Share, doc: Mapping[str, Any], line: bytes) -> None:
        assert self.attempt.response
        problem_type = doc["problem"].get("type") if "problem" in doc else None
        was_omitted = problem_type == "/problems/batch-answer-too-large"
        if was_omitted or len(line) > MAX_SHARED_RESULT_BYTES:
            self._sharer.pause(self.kind)  # Large values would delay the others.

        # A batch reports an invalid argument, such as a TTL, with another problem than a single request does.
        if was_omitted or problem_type == "/problems/bad-body":
            _fail(share, UnavailableError(doc["problem"].get("detail", "")), is_unknown=False)
        else:
            share.response = _decode_result(share.request.method, doc, line, self.attempt.response.headers)
            share.wake()


def _fail(share: Share, error: StarlingError, *, is_unknown: bool) -> None:
    error.maybe_applied, share.error = is_unknown, error
    if not is_unknown:
        share.carrier = None
    share.wake()


class SharedAttempt(Attempt):
    """The first attempt of a call whose share has not succeeded within the hedge delay."""

    def __init__(self, share: Share, deadline: float, monitor: Monitor | None) -> None:
        assert share.carrier
        carrier = share.carrier.attempt
        super().__init__(
            carrier.cluster, carrier.endpoint, share.request, carrier.headers, carrier.limit, deadline, carrier.window
        )
        self.start, self.offset = carrier.start, carrier.offset  # They also give the attempt its carrier's stamp.
        self.monitor = monitor
        self._share = share

    async def run(self) -> None:
        share, reason = self._share, "timed out"
        if not (share.response or share.error or self._aborted):
            try:
                await self._wait()
            except TimeoutError as cause:
                self.timed_out, reason = True, str(cause)

        self.took, self.response = time.monotonic() - self.start, share.response
        if not share.response:
            share.leave()
            timeout = UnavailableError(f"{self.endpoint}: {reason}", maybe_applied=self.request.write)
            self.error = share.error or timeout
        elif not self.request.is_success(share.response):
            self.error = self._record_rejection(share.response)

    async def _wait(self) -> None:
        wakeup = self._share.wakeup = asyncio.get_running_loop().create_future()
        while not wakeup.done() and (left := self.deadline - time.monotonic()) > 0:
            await wait_first([wakeup], min(left, self.monitor.check(self)) if self.monitor else left)

    def abort(self) -> None:
        self._aborted = True
        self._share.leave()
        self._share.wake()


def _encode_operation(request: Request) -> str:
    """Return the operation of a batch that has the same effect and the same ID as the request."""
    headers, key = request.headers, request.key
    name = f'"key":{json.dumps(key)}' if key.isascii() else _binary("key", key.encode(errors="surrogateescape"))
    fields = [f'{{"op":"{OPERATIONS[request.method]}"', name]
    if context := headers.get("x-starling-context"):
        fields.append(f'"context":{json.dumps(context)}')
    if not request.write:
        return ",".join(fields) + "}"

    fields.append(f'"idempotency_key":"{headers["idempotency-key"]}"')
    if "if-match" in headers:
        fields.append('"if_match":"*"')
    for param in "ttl", "initial_ttl", "expires_at":
        if value := request.params[param]:
            fields.append(f'"{param}":"{value}"')

    match request.method:
        case "PUT":
            fields += [_binary("value", request.body), f'"content_type":{json.dumps(headers["content-type"])}']
        case "PATCH":
            fields.append(f'"patch":{request.body.decode()}')
        case "POST":
            fields.append(request.body.decode()[1:-1])
    return ",".join(fields) + "}"


def _binary(name: str, data: bytes) -> str:
    return f'"{name}_base64":"{b64encode(data).decode()}"'


def _decode_result(method: str, doc: Mapping[str, Any], line: bytes, shared: Mapping[str, str]) -> Response:
    """Return the response that a single request would have received."""
    status, body = doc["status"], b""
    headers = {header: doc[name] for name, header in RESULT_HEADERS.items() if name in doc}
    if NO_QUORUM_HEADER in shared:
        headers[NO_QUORUM_HEADER] = shared[NO_QUORUM_HEADER]

    if status == 404:
        headers["etag"] = doc["problem"].get("etag", "")
    elif status >= 400:
        headers.update({"content-type": "application/problem+json", "keep-alive": shared.get("keep-alive", "")})
        body = json.dumps(doc["problem"]).encode()
    elif status == 300:
        body = line
    elif status == 200:
        body = b64decode(doc["value"]) if doc["encoding"] == "base64" else doc["value"].encode()
        headers["content-type"] = doc["content_type"]

    if status == 200 and method == "POST":
        body = b'{"value":%s}' % body
    elif status == 200 and method == "GET":
        headers["last-modified"] = doc["modified"][: len("2006-01-02T15:04:05")] + "Z"
        headers["starling-expires-at"] = doc.get("expires_at", "")
        for name, value in doc.get("meta", {}).items():
            headers[META_HEADER + name] = value
    return Response(status, headers, body)
