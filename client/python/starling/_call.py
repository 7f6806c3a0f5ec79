"""Calls: the choice of endpoints, retries, hedges, and what is known about a write's outcome."""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections.abc import Sequence

from ._attempt import CLUSTER_HEADER, MAX_HEDGED_OPERATIONS, NO_QUORUM_HEADER, Attempt, Request, Response
from ._clock import time, wait_first, was_paused
from ._cluster import FIRST_HEDGE_DELAY, PROBE_HEDGE_DELAY, RACE, SLACK, Cluster, Rank
from ._endpoint import Endpoint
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
from ._members import log, maintain
from ._monitor import Monitor
from ._sharing import SharedAttempt, Sharer, can_share
from ._slots import Slot
from ._values import format_duration

# All times are in seconds.
MAX_TIMEOUT = 29 * 60  # The cluster recognizes a retried increment for 30 minutes.
MAX_BACKOFF = 2
STREAM_SILENCE = 20  # A node sends a checkpoint at least every 5 seconds.
CLOSE_CHECK = 0.1  # A sleeping call notices within this time that the client was closed.
MAX_WINDOW = 3600
MAX_FIRST_WINDOW = 1  # A slow response from /healthz widens the first write's window up to this limit.
MAX_REFUSALS = 8  # Further refused attempts are retried with a backoff.
MAX_ABANDONED = 2
RECENT = 1  # An endpoint that has responded within this time is not frozen.
SLOW_UPLOAD_RATE = 16 << 10  # The window of a large write assumes this many bytes per second.


class Call:
    """A series of attempts with one deadline. It stays with an endpoint until that endpoint fails."""

    last: Attempt  # The attempt whose outcome was last returned or raised.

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
        self._may_share = cluster.sharing and timeout is None  # Locks and watches have their own timeouts.
        self._is_urgent = timeout is not None  # The renewal of a lock must not wait behind a burst of calls.
        self._known: Sequence[Endpoint] = ()  # The cluster's endpoints when `_endpoints` was last updated.
        self._endpoints: list[Endpoint] = []
        self._prefers_configured = False
        self._authorization: dict[str, str] | None = None  # A header that no attempt has used yet.
        self._tried: set[Endpoint] = set()
        self._pauses = self._refusals = self._timeouts = 0
        self._retry_after = 0
        self._reauthenticated = False
        self._stale: UnavailableError | None = None  # The last result of `check_freshness`.
        self._sent_at = math.inf  # When the current request was first sent, unless it is a watch.
        self._min_window = 0.0
        self._cluster_id: str | None = None  # The only cluster that may execute this call.
        self._began: float | None = None  # The start of the first attempt that may have been applied.
        self._stamp: int | None = None  # The stamp of that attempt, which every later attempt repeats.
        self._unknown: list[Attempt] = []  # The attempts that a node may still order.
        self.maybe_applied = False  # Whether a failed attempt of the last request may have been applied.
        self.max_wait = math.inf  # The longest wait that the proxies on the way seem to allow.

    async def send(self, request: Request) -> Response:
        """Return the response of the first attempt that succeeds. An absent key counts as success."""
        request.params["timeout"] = None if request.is_admin else format_duration(self._attempt_timeout)
        is_upload = len(request.body) > self._cluster.hedged_bytes and not request.small_range
        request.large = is_upload or request.operations > MAX_HEDGED_OPERATIONS
        self.maybe_applied, self._sent_at = False, math.inf
        if not self._has_time(0):  # For example, the callback of an update has used up the time.
            raise UnavailableError("the call timed out before its next request was sent")

        self._cluster.budget.record_call()
        shared = await self._share(request) if self._may_share and can_share(request) else None
        if isinstance(shared, Response):
            return shared

        reported: StarlingError | None = None
        while True:
            try:
                attempt = await self.open(request, shared)
                break
            except StarlingError as error:
                shared = None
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

    async def _share(self, request: Request) -> Response | SharedAttempt | None:
        """Offer the first attempt to the other calls. Return its success, the attempt, or None if it goes alone."""
        cluster = self._cluster
        delay = (cluster.writes if request.write else cluster.reads).hedge_delay
        lacks_time = request.write and cluster.latest_offset is None
        if not delay or not cluster.id or lacks_time or not self._has_time(2 * delay) or self._is_closed():
            return None

        pool = cluster.io.pool()
        if not isinstance(pool.sharer, Sharer):
            pool.sharer = Sharer(cluster, pool)

        self._cluster_id, authorization = self._cluster_id or cluster.id, cluster.authorization()
        share = pool.sharer.join(request, authorization.get("authorization"), self._cluster_id, self._deadline)
        try:
            await share.wakeup
        except BaseException:
            share.leave()
            raise

        response = share.response
        if response and request.is_success(response) and NO_QUORUM_HEADER not in response.headers:
            return response
        if share.carrier:
            return SharedAttempt(share, self._deadline, self._new_monitor(request))

        self._authorization = authorization
        return None

    async def open(self, request: Request, shared: SharedAttempt | None = None) -> Attempt:
        """Make one attempt, with its hedges, and return the winner. The caller must release a stream."""
        cluster = self._cluster
        self._retry_after, self._may_share = 0, False
        if self._is_closed() and not shared:
            raise ClosedError("the client is closed")

        await self._wait_for_turn(request)
        maintain(cluster)
        self._order_endpoints(request)
        if shared or request.probe or request.wait or request.stream:
            # The first two are covered by another slot. The others hold a connection for as long as they like.
            attempt = await self._run(request, shared)
        else:
            slot = Slot(cluster)
            try:
                if not slot.try_acquire(self._endpoints[0]):
                    await self._wait_for_slot(slot, request)
                attempt = await self._run(request, None)
            finally:
                slot.release()

        # If a member's own address times out, a firewall may have closed all such addresses.
        self._prefers_configured = attempt.timed_out and attempt.endpoint.is_discovered
        self._retry_after = attempt.retry_after
        self._endpoints.sort(key=lambda endpoint: endpoint is not attempt.endpoint)
        if request.wait:
            self._adapt_wait(attempt)
        if attempt.error:
            raise attempt.error
        if not request.write and not request.probe and (stale := self.check_freshness()):
            attempt.release()
            raise stale
        return attempt

    def check_freshness(self) -> UnavailableError | None:
        """Return an error if the last response must not serve a read, because it may lack the client's writes.

        That is the case if its node has no write quorum, and the call has yet to try a better endpoint.
        """
        response = self.last.response
        if not response or NO_QUORUM_HEADER not in response.headers or not self._has_fresher_endpoint():
            return None

        self._stale = UnavailableError(f"{self.last.endpoint}: the node has no write quorum, so its data may be old")
        return self._stale

    def _has_fresher_endpoint(self) -> bool:
        ranks = [self._own_rank(endpoint) for endpoint in self._endpoints if endpoint not in self._tried]
        return not all(rank.is_unreachable or rank.is_foreign or rank.lacks_quorum for rank in ranks)

    async def _wait_for_slot(self, slot: Slot, request: Request) -> None:
        def pick() -> Endpoint | None:
            self._order_endpoints(request)
            return None if self._is_closed() else self._endpoints[0]

        if await slot.acquire(pick, self._deadline, is_urgent=self._is_urgent) and self._has_time(0):
            return
        if self._is_closed():
            raise ClosedError("the client is closed")
        raise UnavailableError(
            "the call timed out while it waited for a connection; make fewer calls at once, or raise timeout or "
            f"max_connections, which is {self._cluster.max_connections}"
        )

    async def _run(self, request: Request, shared: SharedAttempt | None) -> Attempt:
        if not request.wait and not request.stream:
            self._sent_at = min(self._sent_at, time.monotonic())
        if not shared and self._must_identify(request):
            await self._identify()

        if isinstance(self._cluster.io, BlockingIO):
            self.last = await self._run_in_turn(request)
        else:
            self.last = await self._race(request, shared)
        return self.last

    def _order_endpoints(self, request: Request) -> None:
        """Put the best endpoint first. A call stays with its endpoint when the members change."""
        if self._known is not self._cluster.endpoints:
            self._known = self._cluster.endpoints
            kept = [endpoint for endpoint in self._endpoints[:1] if endpoint in self._known]
            order = self._cluster.order(request.bucket, request.key)
            self._endpoints = kept + [endpoint for endpoint in order if endpoint not in kept]

        if self._prefers_configured:
            self._endpoints.sort(key=lambda endpoint: endpoint.is_discovered)
        self._endpoints.sort(key=self._rank)

    def _must_identify(self, request: Request) -> bool:
        cluster, endpoint = self._cluster, self._endpoints[0]
        if request.write and (not cluster.id or cluster.latest_offset is None) and not endpoint.was_identified:
            return True

        # The first calls are hedged late, so a cheap request must first show that the endpoint is not frozen.
        is_first = not (cluster.writes if request.write else cluster.reads).hedge_delay and not request.probe
        is_unproven = len(self._endpoints) > 1 and time.monotonic() - endpoint.responded_at > RECENT
        return is_first and is_unproven and self._can_hedge(request)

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
            await self._wait_for_turn(request)

    async def _run_blocking(self, attempt: Attempt) -> None:
        try:
            await attempt.run()
            self._record_outcome(attempt)
        except BaseException:
            attempt.release()
            self.record_unknown_outcome(attempt)
            raise

    async def _race(self, request: Request, shared: SharedAttempt | None) -> Attempt:
        """Run an attempt, and a hedge beside it while it is slow. Return the winner, or the main failure."""
        race = _Race(self._cluster)
        result = race.start(shared or self._prepare(request, self._endpoints[0], []))
        delay, hedgeable = result.window, self._can_hedge(request)
        due = result.start + delay  # A shared attempt has been running already.
        is_excused = False
        try:
            while race.running:
                attempt = await race.next_finished(max(due - time.monotonic(), 0) + 0.001 if hedgeable else None)

                # After a pause of this process, the request may not have left yet, or its response be unread.
                is_excused = not attempt and not is_excused and was_paused(due)
                if not attempt and not is_excused:
                    if race.is_silent() and self._cluster.budget.allows_hedge() and self._has_time(0):
                        hedgeable = self._start_hedge(race, request, self._hedge_endpoint(race.endpoints))
                        delay *= 2  # If all nodes are slow, a hedge needs time to finish.

                due = time.monotonic() + delay
                if not attempt:
                    continue

                if not attempt.error:
                    race.mark_losers(attempt)
                    if attempt.hedge:
                        self._cluster.budget.record_win(attempt.took, len(race.endpoints) - 1)
                    return attempt

                self._record_outcome(attempt)
                if has_type(attempt.error, HEDGE_REFUSED) or attempt.error.status == 421:
                    hedgeable = False
                elif not attempt.hedge and attempt.timed_out and not self._can_hedge(request):
                    return attempt  # A running hedge was sent before the policy was known, and can only be refused.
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
        return not request.write or self._cluster.hedge_policies.get(request.bucket, RACE) == RACE

    def _can_abandon(self, request: Request) -> bool:
        if not self._can_hedge(request) or not self._cluster.budget.allows_hedge():
            return False

        # A node cannot refuse such a hedge, which looks like a retry. The bucket must be known to allow it.
        is_edit = request.method == "PATCH" or (request.method == "POST" and request.path.endswith("/add"))
        if request.params.get("conflicts") == "linearizable":
            is_edit = False  # The retry would fail if another write had replaced the first attempt's result.
        return not request.write or is_edit or request.bucket in self._cluster.hedge_policies

    def _new_monitor(self, request: Request) -> Monitor | None:
        """Return a monitor for the next attempt, if that may be a write in a linearizable bucket."""
        cluster = self._cluster
        if not (cluster.hedging and request.write and request.bucket and cluster.may_be_sequential(request.bucket)):
            return None

        # The patience doubles with each attempt, in case the whole network has become slow.
        return Monitor(cluster.hedge_delay(write=True) * 2 ** min(len(self._tried), 10), self._find_other_endpoint)

    def _find_other_endpoint(self, current: Endpoint) -> Endpoint | None:
        """Return an endpoint at which a retry could start at once, and might succeed."""
        for endpoint in sorted(self._endpoints, key=self._rank):
            rank = self._cluster.rank(endpoint, self._cluster_id)
            is_unfit = rank.is_unreachable or rank.is_foreign or rank.lacks_quorum or rank.is_overloaded
            if endpoint is not current and endpoint not in self._tried and not is_unfit:
                return endpoint
        return None

    def _hedge_endpoint(self, used: list[Endpoint]) -> Endpoint:
        has_fresher = self._has_fresher_endpoint()
        return min(
            self._endpoints,
            key=lambda e: (self._is_foreign(e), e.lacks_quorum and has_fresher, used.count(e), self._rank(e)),
        )

    def _last_endpoint(self) -> Endpoint:
        """Return the endpoint that is most likely to respond, even if this call has already tried it."""
        return min(self._endpoints, key=lambda e: (self._is_foreign(e), self._own_rank(e)))

    def _window(self, request: Request) -> float:
        is_hedged = self._can_hedge(request) and not request.probe
        default = FIRST_HEDGE_DELAY if is_hedged else PROBE_HEDGE_DELAY
        window = min(self._cluster.hedge_delay(write=request.write, default=default), self._attempt_timeout)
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

    async def _wait_for_turn(self, request: Request) -> None:
        """Wait until the next attempt may be sent.

        In a linearizable bucket, that is once the earlier windows have ended, because an attempt within its
        window relies on having no rival.
        """
        if self._stamp and request.write and self._cluster.may_be_sequential(request.bucket):
            await self._wait_for_windows()

    async def _wait_for_windows(self) -> None:
        """Wait until no losing attempt can be ordered after the caller's next write."""
        await self.sleep(min(self.window_remaining(), self._deadline - time.monotonic()))
        if self._is_closed():
            raise ClosedError("the client was closed during the call", maybe_applied=True)
        if not self._has_time(0) and self.window_remaining():
            message = "the call timed out while an earlier attempt could still take effect"
            raise UnavailableError(message, maybe_applied=True)

    def _record_outcome(self, attempt: Attempt) -> None:
        if attempt.error and attempt.may_have_applied(attempt.error):
            self.record_unknown_outcome(attempt)
        if attempt.timed_out and attempt.was_sent:
            self._timeouts += 1

    def record_unknown_outcome(self, attempt: Attempt) -> None:
        """Record that an attempt may have been applied. Later attempts are retries."""
        if not attempt.request.write:
            return

        self.maybe_applied = True
        self._began = attempt.start if self._began is None else min(self._began, attempt.start)
        if attempt.has_window:
            self._stamp = attempt.stamp
            self._unknown.append(attempt)

    def record_operation_errors(self, errors: list[StarlingError]) -> None:
        """Record the errors in the last response to a batch."""
        for error in errors:
            self._cluster.budget.record_error(error)
        if any(error.maybe_applied for error in errors):
            self.record_unknown_outcome(self.last)

    def forget_write(self) -> None:
        """Prepare for a write with a new idempotency key."""
        self._began = self._stamp = None
        self._refusals = 0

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
            if not attempt.timed_out and (attempt.was_sent or attempt.response):
                self.max_wait = attempt.took / 2

    async def wait_to_retry(self, error: StarlingError) -> bool:
        """Wait until the attempt that failed with `error` should be repeated, or return False."""
        endless = self._deadline == math.inf
        if has_type(error, ATTEMPT_REFUSED) and self._widen_window(self.last):
            return True
        if error.status == 401 and callable(self._cluster.token) and not self._reauthenticated:
            self._reauthenticated = True  # The token may have been replaced since the attempt began.
            return await self.pause()
        if not (isinstance(error, UnavailableError) or (endless and error.status >= 500)):
            return False

        # A stream never raises this error, so the log is the only place where an outage shows.
        log.log(logging.WARNING if endless else logging.DEBUG, "an attempt failed: %s", error)
        if error is self._stale:  # The endpoint remains the call's last resort.
            return self._has_time(0)

        self._move_on()
        now = time.monotonic()
        can_fail_over = any(e not in self._tried and now >= e.suspended_until for e in self._endpoints)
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
        return self._own_rank(endpoint).is_foreign

    def _own_rank(self, endpoint: Endpoint) -> Rank:
        rank = self._cluster.rank(endpoint, self._cluster_id)

        # A read must be able to fall back to a node without a quorum before the attempts at frozen nodes time out.
        if rank.is_slow and endpoint.responded_at < self._sent_at < time.monotonic() - RECENT:
            return rank._replace(is_unreachable=True)
        return rank

    def _rank(self, endpoint: Endpoint) -> tuple[bool, Rank]:
        return endpoint in self._tried, self._own_rank(endpoint)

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
            inherited_stamp=rival.stamp if rival else self._stamp,
            monitor=None if rival or abandon_after < math.inf else self._new_monitor(request),
        )

    def _headers(self, request: Request, rival: Attempt | None) -> dict[str, str]:
        authorization, self._authorization = self._authorization, None
        headers = {**request.headers, **(authorization or self._cluster.authorization())}
        self._cluster_id = self._cluster_id or self._cluster.id
        if self._cluster_id:
            headers[CLUSTER_HEADER] = self._cluster_id

        if request.write and request.bucket and not request.fresh_keys:
            headers["prefer"] = ", ".join(filter(None, [headers.get("prefer"), "idempotency=durable"]))

        # A caller's idempotency key may be older than this call, so its age is unknown. For a
        # conditional write or an edit, an age that is too low is still safer than none.
        began = min(rival.start, self._began or math.inf) if rival else self._began
        if began is None:
            if request.fresh_keys:
                headers["idempotency-age"] = "0"
        elif request.fresh_keys or request.conditional or request.has_edits:
            headers["idempotency-age"] = str(max(1, round((time.monotonic() - began) * 1000)))
        return headers


class _Race:
    """The attempts that run at once in an event loop, each in its own task."""

    def __init__(self, cluster: Cluster) -> None:
        self.running: dict[asyncio.Task[None], Attempt] = {}
        self.endpoints: list[Endpoint] = []
        self._pool = cluster.io.pool()

    def start(self, attempt: Attempt) -> Attempt:
        self.running[self._pool.start(attempt.run())] = attempt
        self.endpoints.append(attempt.endpoint)
        return attempt

    async def next_finished(self, timeout: float | None) -> Attempt | None:
        await wait_first(self.running, timeout)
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
        task, attempt = self.running.popitem()
        attempt.abort()
        if task.done():
            attempt.release()  # It may have opened a stream.
        return attempt
