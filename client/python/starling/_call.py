"""Calls: the choice of endpoints, retries, hedges, and what is known about a write's outcome."""

from __future__ import annotations

import asyncio
import logging
import math
import random
import time

import httpx

from ._attempt import CLUSTER_HEADER, Attempt, Request, Response, probe_slow_endpoints
from ._cluster import Cluster, Endpoint
from ._errors import (
    ATTEMPT_REFUSED,
    HEDGE_REFUSED,
    AccessError,
    ClosedError,
    ConditionFailedError,
    StarlingError,
    UnavailableError,
    has_type,
)
from ._io import BlockingIO
from ._values import format_duration

log = logging.getLogger("starling")

# All times are in seconds.
MAX_TIMEOUT = 29 * 60  # The cluster recognizes a retried increment for 30 minutes.
MAX_BACKOFF = 2
SLACK = 0.5  # An attempt outlasts the server's timeout, so that the server can report the outcome.
STREAM_SILENCE = 20  # A node sends a checkpoint at least every 5 seconds.
CLOSE_CHECK = 0.1  # A sleeping call notices within this time that the client was closed.
MAX_WINDOW = 3600
MAX_FIRST_WINDOW = 1  # A slow response from /healthz widens the first write's window up to this limit.
MAX_REFUSALS = 8  # Further refused attempts are retried with a backoff.
MAX_ABANDONED = 2
SLOW_UPLOAD_RATE = 128 << 10  # The window of a large write assumes this many bytes per second.


class Call:
    """A series of attempts with one deadline. It stays with an endpoint until that endpoint fails."""

    _last: Attempt  # The attempt whose outcome was last returned or raised.

    def __init__(
        self,
        cluster: Cluster,
        timeout: float | None = None,
        attempt_timeout: float | None = None,
        *,
        survives_close: bool = False,
    ) -> None:
        self._cluster = cluster
        self._deadline = time.monotonic() + (cluster.timeout if timeout is None else timeout)
        self._attempt_timeout = attempt_timeout or cluster.attempt_timeout
        self._survives_close = survives_close
        self._created = time.time()
        self._endpoints = random.sample(cluster.endpoints, len(cluster.endpoints))
        self._tried: set[Endpoint] = set()
        self._pauses = self._refusals = self._timeouts = 0
        self._retry_after = 0
        self._reauthenticated = False
        self._min_window = 0.0
        self._cluster_id: str | None = None  # The only cluster that may execute this call.
        self._began: float | None = None  # The start of the first attempt that may have been applied.
        self._unknown: list[Attempt] = []  # The attempts that a node may still order.
        self.maybe_applied = False  # Whether a failed attempt of the last request may have been applied.
        self.max_wait = math.inf  # The longest wait that the proxies on the way seem to allow.

    async def send(self, request: Request) -> Response:
        """Return the response of the first attempt that succeeds. An absent key counts as success."""
        request.params["timeout"] = format_duration(self._attempt_timeout)
        self.maybe_applied = False
        if not self._has_time(0):  # For example, the callback of an update has used up the time.
            raise UnavailableError("the call timed out before its next request was sent")

        self._cluster.budget.record_call()
        reported: StarlingError | None = None
        while True:
            try:
                attempt = await self.open(request)
                break
            except StarlingError as error:
                retry = await self.wait_to_retry(error)
                # An error response says more than a later connection failure.
                informative = reported and reported.status and not has_type(reported, ATTEMPT_REFUSED)
                if error.status or not reported or not informative or type(reported) is not type(error):
                    reported = error
            if not retry:
                # A failed condition proves that the earlier attempts were not applied either.
                reported.maybe_applied = self.maybe_applied and not isinstance(reported, ConditionFailedError)
                raise reported

        if request.write and self._unknown:
            await self._wait_for_windows()
        assert attempt.response
        return attempt.response

    async def open(self, request: Request) -> Attempt:
        """Make one attempt, with its hedges, and return the winner. The caller must release a stream."""
        cluster = self._cluster
        self._retry_after = 0
        if self._is_closed():
            raise ClosedError("the client is closed")
        if cluster.hedging and len(self._endpoints) > 1:
            probe_slow_endpoints(cluster)
        self._endpoints.sort(key=self._rank)

        lacks_identity = not cluster.id or cluster.latest_offset is None
        if request.write and lacks_identity and not self._endpoints[0].was_identified:
            await self._identify()

        run = self._run_in_turn if isinstance(cluster.io, BlockingIO) else self._race
        self._last = attempt = await run(request)
        self._retry_after = attempt.retry_after
        self._endpoints.sort(key=lambda endpoint: endpoint is not attempt.endpoint)
        if request.wait:
            self._adapt_wait(attempt)
        if attempt.error:
            raise attempt.error
        return attempt

    async def _identify(self) -> None:
        """Learn the cluster's time, and its ID, which keeps a hedge or a retry from another cluster."""
        probe = await self.open(Request("GET", "/healthz", {}, probe=True))
        assert probe.response
        probe.endpoint.was_identified = probe.response.status < 500

        # The reported time may be as old as the whole probe, which makes the write look that late.
        self._min_window = max(self._min_window, min(2 * probe.took, MAX_FIRST_WINDOW))

    async def _run_in_turn(self, request: Request) -> Attempt:
        """Hedge without a second thread, by abandoning a slow attempt before sending the next."""
        slow: list[Endpoint] = []
        endpoint = self._endpoints[0]
        while True:
            # The delay doubles, and the last attempt keeps most of the time, in case all nodes are slow.
            delay = self._window(request) * 2 ** len(slow)
            may_abandon = (
                len(slow) < MAX_ABANDONED and self._has_time(4 * delay) and self._can_abandon(request)
            )
            if slow:
                endpoint = self._hedge_endpoint(slow) if may_abandon else self._last_endpoint()
            attempt = self._prepare(request, endpoint, slow, abandon_after=delay if may_abandon else math.inf)
            await self._run_blocking(attempt)

            if slow and attempt.error and attempt.error.status == 421:
                # The hedge reached another site, but the slow endpoint may still complete the call.
                attempt = self._prepare(request, slow[0], slow)
                await self._run_blocking(attempt)
            if slow and not attempt.error:
                self._cluster.budget.record_win(attempt.took, len(slow))
            if not attempt.abandoned:
                return attempt

            self._cluster.budget.record_hedge()
            endpoint.mark_slow()
            slow.append(endpoint)

    async def _run_blocking(self, attempt: Attempt) -> None:
        try:
            await attempt.run()
            self._record_outcome(attempt)
        except BaseException:
            attempt.release()
            self.record_unknown_outcome(attempt)
            raise

    async def _race(self, request: Request) -> Attempt:
        """Run an attempt, and a hedge beside it while it is slow. Return the winner, or the main failure."""
        race = _Race(self._cluster)
        result = race.start(self._prepare(request, self._endpoints[0], []))
        delay, hedgeable = result.window, self._can_hedge(request)
        try:
            while race.running:
                attempt = await race.next_finished(delay + 0.001 if hedgeable else None)
                if not attempt:
                    if race.is_silent() and self._cluster.budget.allows_hedge() and self._has_time(0):
                        hedgeable = self._start_hedge(race, request, self._hedge_endpoint(race.endpoints))
                        delay *= 2  # If all nodes are slow, a hedge needs time to finish.
                    continue

                if not attempt.error:
                    race.mark_losers(attempt)
                    if attempt.hedge:
                        self._cluster.budget.record_win(attempt.took, len(race.endpoints) - 1)
                    return attempt

                self._record_outcome(attempt)
                if has_type(attempt.error, HEDGE_REFUSED) or attempt.error.status == 421:
                    hedgeable = False
                elif not race.running and isinstance(result.error, UnavailableError):
                    result = attempt
                elif not isinstance(attempt.error, UnavailableError):
                    hedgeable = False  # Another node would reject the request too.
                elif not attempt.hedge and has_type(attempt.error, ATTEMPT_REFUSED) and race.is_stalled():
                    return attempt  # Its node responds again, so a retry is faster than the hedge.
                elif race.running and has_type(attempt.error, ATTEMPT_REFUSED):
                    if self._widen_window(attempt) and attempt.hedge and self._cluster.budget.allows_hedge():
                        hedgeable = self._start_hedge(race, request, attempt.endpoint)
            return result
        finally:
            while race.running:
                self.record_unknown_outcome(race.abort_newest())

    def _start_hedge(self, race: _Race, request: Request, endpoint: Endpoint) -> bool:
        """Start a hedge, which replaces any earlier hedge. Return False if there is no token to send."""
        self._cluster.budget.record_hedge()
        if len(race.running) > 1:
            self.record_unknown_outcome(race.abort_newest())
        try:
            (rival,) = race.running.values()
            race.start(self._prepare(request, endpoint, race.endpoints, rival=rival))
        except AccessError:
            return False
        return True

    def _can_hedge(self, request: Request) -> bool:
        if not self._cluster.hedging or not request.quick or request.conditional:
            return False
        return not request.write or self._cluster.accepts_hedges.get(request.bucket, True)

    def _can_abandon(self, request: Request) -> bool:
        if not self._can_hedge(request) or not self._cluster.budget.allows_hedge():
            return False

        # A node cannot refuse such a hedge, which looks like a retry. The bucket must be known to allow it.
        is_edit = request.method == "PATCH" or (request.method == "POST" and request.path.endswith("/add"))
        return not request.write or is_edit or request.bucket in self._cluster.accepts_hedges

    def _hedge_endpoint(self, used: list[Endpoint]) -> Endpoint:
        return min(self._endpoints, key=lambda e: (self._is_foreign(e), used.count(e), self._rank(e)))

    def _last_endpoint(self) -> Endpoint:
        """Return the endpoint that is most likely to respond, even if this call has already tried it."""
        return min(self._endpoints, key=lambda e: (self._is_foreign(e), self._rank(e)[1:]))

    def _window(self, request: Request) -> float:
        latency = self._cluster.writes if request.write else self._cluster.reads
        window = min(latency.hedge_delay, self._attempt_timeout)
        if request.large:
            window = max(window, 1, min(len(request.body) / SLOW_UPLOAD_RATE, self._attempt_timeout))
        return max(window, self._min_window) if request.write else window

    def _widen_window(self, refused: Attempt) -> bool:
        """Give later attempts a longer window, and report whether the next may be sent at once."""
        self._min_window = min(2 * max(refused.window, refused.took), MAX_WINDOW)
        self._refusals += 1
        return self._refusals <= MAX_REFUSALS and self._has_time(0)

    def window_remaining(self) -> float:
        """Return the time for which a node may still order an attempt whose outcome is unknown."""
        now = time.monotonic()
        return max([now, *(attempt.window_end() for attempt in self._unknown)]) - now

    async def _wait_for_windows(self) -> None:
        """Wait until no losing attempt can be ordered after the caller's next write."""
        await self.sleep(min(self.window_remaining(), self._deadline - time.monotonic()))
        if self._is_closed():
            raise ClosedError("the client was closed during the call", maybe_applied=True)
        if not self._has_time(0) and self.window_remaining():
            message = "the call timed out while an earlier attempt could still take effect"
            raise UnavailableError(message, maybe_applied=True)

    def _record_outcome(self, attempt: Attempt) -> None:
        if attempt.error and attempt.error.maybe_applied:
            self.record_unknown_outcome(attempt)
        if attempt.error and isinstance(attempt.error.__cause__, httpx.ReadTimeout):
            self._timeouts += 1

    def record_unknown_outcome(self, attempt: Attempt) -> None:
        """Record that an attempt may have been applied. Later attempts are retries."""
        if not attempt.request.write:
            return

        self.maybe_applied = True
        self._began = attempt.start if self._began is None else min(self._began, attempt.start)
        if attempt.has_window:
            self._unknown.append(attempt)

    def record_operation_errors(self, errors: list[StarlingError]) -> None:
        """Record the errors in the last response to a batch."""
        for error in errors:
            self._cluster.budget.record_error(error)
        if any(error.maybe_applied for error in errors):
            self.record_unknown_outcome(self._last)

    def forget_write(self) -> None:
        """Prepare for a write with a new idempotency key."""
        self._began, self._refusals = None, 0

    def reset_backoff(self) -> None:
        self._tried.clear()
        self._reauthenticated = False
        self._pauses = 0

    async def follow_failover(self, error: StarlingError) -> bool:
        """Prepare a watch to continue after a 421, and report whether it has moved to another cluster."""
        log.warning("a watch reached another cluster: %s", error)
        self._move_on()
        await self.pause()

        moved, self._cluster_id = self._cluster_id != self._cluster.id, self._cluster.id
        return moved

    def _adapt_wait(self, attempt: Attempt) -> None:
        """Shorten later waits if a proxy seems to have ended this wait."""
        if not attempt.error:
            self.max_wait *= 1.02  # The cause may have been a node that crashed.
        elif (
            not attempt.error.problem
            and 0.5 < attempt.took < min(attempt.request.wait, self.max_wait) + SLACK
        ):
            if not isinstance(attempt.error.__cause__, (httpx.TimeoutException, httpx.ConnectError)):
                self.max_wait = attempt.took / 2

    async def wait_to_retry(self, error: StarlingError) -> bool:
        """Wait until the attempt that failed with `error` should be repeated, or return False."""
        endless = self._deadline == math.inf
        if has_type(error, ATTEMPT_REFUSED) and self._widen_window(self._last):
            return True
        if error.status == 401 and callable(self._cluster.token) and not self._reauthenticated:
            self._reauthenticated = True  # The token may have been replaced since the attempt began.
            return await self.pause()
        if not (isinstance(error, UnavailableError) or (endless and error.status >= 500)):
            return False

        # A stream never raises this error, so the log is the only place where an outage shows.
        log.log(logging.WARNING if endless else logging.DEBUG, "an attempt failed: %s", error)
        self._move_on()
        can_fail_over = any(self._rank(e)[:2] == (False, False) for e in self._endpoints)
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
        await self.sleep(delay)
        return self._has_time(0)

    async def sleep(self, seconds: float) -> None:
        """Sleep, but return early if the client is closed."""
        until = time.monotonic() + seconds
        while (left := until - time.monotonic()) > 0 and not self._is_closed():
            await self._cluster.io.sleep(min(left, CLOSE_CHECK))

    def _is_closed(self) -> bool:
        return self._cluster.io.closed and not self._survives_close

    def _has_time(self, delay: float) -> bool:
        # The monotonic clock stops while the machine sleeps, but the cluster still forgets the write.
        forgotten = self._began is not None and time.time() - self._created > MAX_TIMEOUT
        return time.monotonic() + delay < self._deadline and not forgotten

    def _move_on(self) -> None:
        self._tried.add(self._endpoints[0])
        self._endpoints.append(self._endpoints.pop(0))

    def _is_foreign(self, endpoint: Endpoint) -> bool:
        return endpoint.cluster_id not in (None, self._cluster_id or self._cluster.id)

    def _rank(self, endpoint: Endpoint) -> tuple[bool, bool, bool, bool, float]:
        suspended = time.monotonic() < endpoint.suspended_until
        avoided = endpoint.slow and self._cluster.hedging
        staleness = -endpoint.responded_at if avoided else 0
        return endpoint in self._tried, suspended, self._is_foreign(endpoint), avoided, staleness

    def _prepare(
        self,
        request: Request,
        endpoint: Endpoint,
        slow: list[Endpoint],
        *,
        rival: Attempt | None = None,
        abandon_after: float = math.inf,
    ) -> Attempt:
        """Create an attempt. It is a hedge if the attempts at the endpoints in `slow` took too long."""
        limit = STREAM_SILENCE if request.stream else self._attempt_timeout + SLACK
        if wait := min(request.wait, self.max_wait):
            request.params["wait"] = format_duration(wait)
        if request.large:  # Buffers hide the progress of an upload, so a thin line looks like silence.
            limit *= 2 ** min(self._timeouts, 10)
        is_listing = not request.bucket and not request.probe  # The caller cannot make a page smaller.

        return Attempt(
            self._cluster,
            endpoint,
            request,
            self._headers(request, rival),
            limit=max(min(limit + wait, self._deadline - time.monotonic()), 0.001),
            deadline=math.inf if is_listing else self._deadline,
            window=self._window(request),
            hedge=bool(slow),
            racing=bool(rival),
            abandon_after=abandon_after,
            fresh_connection=endpoint in slow,
            survives_close=self._survives_close,
        )

    def _headers(self, request: Request, rival: Attempt | None) -> dict[str, str]:
        headers = {name: value for name, value in request.headers.items() if value is not None}
        self._cluster_id = self._cluster_id or self._cluster.id
        if self._cluster_id:
            headers[CLUSTER_HEADER] = self._cluster_id

        try:
            if token := self._cluster.token:
                headers["authorization"] = "Bearer " + (token() if callable(token) else token)
        except Exception as cause:
            raise AccessError(f"the token function failed: {cause!r}") from cause

        # A caller's idempotency key may be older than this call, so its age is unknown. For a
        # conditional write, an age that is too low is still safer than none.
        began = min(rival.start, self._began or math.inf) if rival else self._began
        if began is None:
            if request.fresh_keys:
                headers["idempotency-age"] = "0"
        elif request.fresh_keys or request.conditional:
            headers["idempotency-age"] = str(max(1, round((time.monotonic() - began) * 1000)))
        return headers


class _Race:
    """The attempts that run at once in an event loop.

    Even a single attempt has its own task, because httpx can drop the cancellation of the task that calls it.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.running: dict[asyncio.Task[None], Attempt] = {}
        self.endpoints: list[Endpoint] = []
        self._pool = cluster.io.pool()

    def start(self, attempt: Attempt) -> Attempt:
        self.running[self._pool.start(attempt.run())] = attempt
        self.endpoints.append(attempt.endpoint)
        return attempt

    async def next_finished(self, timeout: float | None) -> Attempt | None:
        await asyncio.wait(self.running, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
        for task in self.running:
            if task.done():
                task.result()
                return self.running.pop(task)
        return None

    def is_silent(self) -> bool:
        return not any(attempt.response for attempt in self.running.values())

    def is_stalled(self) -> bool:
        """Report whether all running attempts wait for avoided endpoints that are still silent."""
        return all(a.endpoint.slow and a.endpoint.responded_at < a.start for a in self.running.values())

    def mark_losers(self, winner: Attempt) -> None:
        for attempt in self.running.values():
            if attempt.start < winner.start and attempt.endpoint is not winner.endpoint:
                attempt.endpoint.mark_slow()

    def abort_newest(self) -> Attempt:
        _, attempt = self.running.popitem()
        attempt.abort()
        return attempt
