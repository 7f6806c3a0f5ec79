"""What the calls of a client share: the state of the endpoints, recent latency and the hedge budget."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, field

import httpx

from ._errors import StarlingError, has_type
from ._io import IO

# All times are in seconds.
MAX_SUSPENSION = 15
MIN_HEDGE_DELAY = 0.05
FIRST_HEDGE_DELAY = 0.1
HEDGES_PER_CALL = 1 / 20
HEDGE_BURST = 32
MAX_SAMPLES = 20  # The limit applies to each endpoint.
MAX_SAMPLE_AGE = 1
PROBE_INTERVAL = 0.25
RELAPSE_PERIOD = 10  # An endpoint that is slow again within this time is avoided for twice as long.
MAX_KNOWN_BUCKETS = 1024


@dataclass(frozen=True)
class Stats:
    """What a client has sent from this process.

    Attributes:
        calls: The requests that the application caused, without their retries and hedges.
        hedges: The additional attempts that were sent because an attempt was slow.
    """

    calls: int
    hedges: int


@dataclass(eq=False)
class Endpoint:
    url: str
    proxy: httpx.Proxy | None = None
    failures: int = 0
    suspended_until: float = -math.inf
    cluster_id: str | None = None  # The cluster that last responded here.
    was_identified: bool = False  # It has responded to /healthz, although perhaps without the headers.
    responded_at: float = -math.inf
    clock_offset: float | None = None  # A lower bound of the node's clock minus the monotonic clock.
    response_due: float = math.inf  # The endpoint is slow unless it sends any response by this time.
    slow: bool = False  # Calls avoid the endpoint until a probe succeeds.
    probe_at: float = 0
    recovered_at: float = -math.inf
    relapses: int = 0

    def __str__(self) -> str:
        return f"{self.url} through the proxy {self.proxy.url.netloc.decode()}" if self.proxy else self.url

    def suspend(self, seconds: float) -> None:
        self.suspended_until = time.monotonic() + min(seconds, MAX_SUSPENSION)

    def mark_slow(self) -> None:
        self.response_due = math.inf
        if not self.slow:
            now = time.monotonic()
            self.relapses = min(self.relapses + 1, 5) if now - self.recovered_at < RELAPSE_PERIOD else 0
            self.slow, self.probe_at = True, now + PROBE_INTERVAL * 2**self.relapses

    def check_overdue(self) -> None:
        if time.monotonic() >= self.response_due:
            self.mark_slow()


class Latency:
    """The recent latency of reads or of writes, and the hedge delay that follows from it."""

    def __init__(self) -> None:
        self.hedge_delay = FIRST_HEDGE_DELAY
        self._samples: dict[Endpoint, list[tuple[float, float]]] = {}
        self._percentiles: list[tuple[Endpoint, float]] = []

    def record(self, endpoint: Endpoint, seconds: float) -> None:
        now = time.monotonic()
        recent = [sample for sample in self._samples.get(endpoint, ()) if now - sample[0] < MAX_SAMPLE_AGE]
        self._samples[endpoint] = samples = [*recent, (now, seconds)][-MAX_SAMPLES:]
        p90 = sorted([took for _, took in samples])[len(samples) * 9 // 10]

        # The median of the last three endpoints that responded ignores one slow node, but rises quickly
        # when all nodes are slow.
        others = [entry for entry in self._percentiles if entry[0] is not endpoint]
        self._percentiles = latest = [*others[-2:], (endpoint, p90)]
        median = sorted([took for _, took in latest])[(len(latest) - 1) // 2]
        self.hedge_delay = max(3 * median, MIN_HEDGE_DELAY)


@dataclass
class Budget:
    """A token bucket that keeps hedges from adding to an overload."""

    calls: int = 0
    hedges: int = 0
    tokens: float = HEDGE_BURST
    paused_until: float = -math.inf
    pid: int = field(default_factory=os.getpid)

    def stats(self) -> Stats:
        self._reset_after_fork()
        return Stats(self.calls, self.hedges)

    def _reset_after_fork(self) -> None:
        if self.pid != os.getpid():
            self.pid, self.calls, self.hedges = os.getpid(), 0, 0

    def record_call(self) -> None:
        self._reset_after_fork()
        self.calls += 1
        self.tokens = min(self.tokens + HEDGES_PER_CALL, HEDGE_BURST)

    def record_hedge(self) -> None:
        self.hedges += 1
        self.tokens -= 1

    def record_win(self, took: float, hedges: int) -> None:
        """Refund the hedges of a call if the winning hedge was too fast for an overloaded cluster."""
        if took < MIN_HEDGE_DELAY:
            self.tokens = min(self.tokens + hedges, HEDGE_BURST)

    def record_error(self, error: StarlingError) -> None:
        if error.status == 429 or has_type(error, "/problems/overloaded"):
            self.paused_until = time.monotonic() + 1

    def allows_hedge(self) -> bool:
        return self.tokens >= 1 and time.monotonic() >= self.paused_until


@dataclass
class Cluster:
    io: IO
    endpoints: list[Endpoint]
    token: str | Callable[[], str] | None
    timeout: float
    attempt_timeout: float
    hedging: bool
    id: str | None = None
    reads: Latency = field(default_factory=Latency)
    writes: Latency = field(default_factory=Latency)
    budget: Budget = field(default_factory=Budget)
    accepts_hedges: dict[str, bool] = field(default_factory=dict)  # The keys are the paths of buckets.
    latest_offset: float | None = None

    def record_id(self, endpoint: Endpoint, reported: str | None) -> None:
        """Stay with the first cluster that responds, until one of its endpoints leads to another cluster."""
        if reported:
            if self.id in (None, endpoint.cluster_id) and self.id != reported:
                self.id = reported
                self.accepts_hedges.clear()
            endpoint.cluster_id = reported

    def record_bucket(self, path: str, *, accepts_hedges: bool) -> None:
        if path not in self.accepts_hedges and len(self.accepts_hedges) >= MAX_KNOWN_BUCKETS:
            self.accepts_hedges.clear()
        self.accepts_hedges[path] = accepts_hedges

    def record_clock(self, endpoint: Endpoint, node_ms: int, sent: float) -> None:
        """Record a time that the node read between `sent` and now."""
        lower, upper = node_ms / 1000 - time.monotonic(), (node_ms + 1) / 1000 - sent
        if endpoint.clock_offset is None or not lower <= endpoint.clock_offset <= upper:
            endpoint.clock_offset = lower
        self.latest_offset = endpoint.clock_offset

    def clock_offset(self, endpoint: Endpoint) -> float:
        """Return the best estimate of the endpoint's clock minus the monotonic clock."""
        offset = self.latest_offset if endpoint.clock_offset is None else endpoint.clock_offset
        return time.time() - time.monotonic() if offset is None else offset
