"""What the calls of a client share: the state of the endpoints, recent latency and the hedge budget."""

from __future__ import annotations

import math
import os
import random
import zlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from ._clock import time
from ._endpoint import Endpoint
from ._errors import AccessError, StarlingError, has_type
from ._io import IO
from ._ring import Ring
from ._values import check_header

# All times are in seconds.
MIN_HEDGE_DELAY = 0.05
PROBE_HEDGE_DELAY = 0.1
FIRST_HEDGE_DELAY = 1  # Without a measurement, a slow cluster looks like a slow node.
SLACK = 0.5  # An attempt outlasts the server's timeout, so that the server can report the outcome.
MIN_HEDGED_BYTES = 2 << 10
MAX_HEDGED_BYTES = 64 << 10
HEDGES_PER_CALL = 1 / 20
HEDGE_BURST = 32
MAX_SAMPLES = 20  # The limit applies to each endpoint.
MAX_SAMPLE_AGE = 1
MAX_KNOWN_BUCKETS = 1024

# A bucket's hedge policy is the value of the header Starling-Hedge. It is "refused" if a slow write must wait.
RACE = ""  # The client may send a hedge.
SEQUENTIAL = "sequential"  # The client may abandon an attempt, and retry after its window.


@dataclass(frozen=True)
class Stats:
    """What a client has sent from this process.

    Attributes:
        calls: The requests that the application caused, without their retries and hedges.
        hedges: The additional attempts that were sent because an attempt was slow.
    """

    calls: int
    hedges: int


class Rank(NamedTuple):
    """The reasons to prefer another endpoint, the strongest first."""

    is_unreachable: bool
    is_foreign: bool  # It leads to another cluster.
    lacks_quorum: bool
    is_overloaded: bool
    is_slow: bool
    recency: float  # Among slow endpoints, the endpoint that responded last comes first.


class Latency:
    """The recent latency of reads or of writes, and the hedge delay that follows from it."""

    def __init__(self) -> None:
        self.hedge_delay: float | None = None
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
    configured: Sequence[Endpoint]
    token: str | Callable[[], str] | None
    timeout: float
    attempt_timeout: float
    max_connections: int
    hedging: bool
    sharing: bool
    discovery: bool
    zone: str | None
    id: str | None = None
    members: Sequence[Endpoint] = ()
    ring: Ring | None = None
    ring_etag: str = ""
    refresh_at: float | None = None
    has_warned_of_zone: bool = False
    hedged_bytes: int = MIN_HEDGED_BYTES  # The size of a body that the network can send well within the hedge delay.
    reads: Latency = field(default_factory=Latency)
    writes: Latency = field(default_factory=Latency)
    budget: Budget = field(default_factory=Budget)
    hedge_policies: dict[str, str] = field(default_factory=dict)  # The keys are the paths of buckets.
    latest_offset: float | None = None

    def __post_init__(self) -> None:
        self.attempt_limit = self.attempt_timeout + SLACK
        self.endpoints = self.configured  # The endpoints that calls may use. The sequence is never modified.

    def authorization(self) -> dict[str, str]:
        """Return the header with the current token, if there is one."""
        if not self.token:
            return {}
        try:
            value = "Bearer " + (self.token() if callable(self.token) else self.token)
        except Exception as cause:
            raise AccessError(f"the token function failed: {cause!r}") from cause
        return {"authorization": check_header("authorization", value)}

    def weigher(self, bucket: str, key: str) -> Callable[[Endpoint], int]:
        """Return weights that are equal in all processes, and lowest for the owners of a key.

        Rendezvous hashing (Thaler and Ravishankar, 1998) orders the other endpoints. No key means any order.
        """
        hashed = zlib.crc32(key.encode(errors="surrogateescape")) if key else random.getrandbits(32)
        owners = ring.owners(bucket, key) if key and (ring := self.ring) else ()

        def weigh(endpoint: Endpoint) -> int:
            if endpoint.url in owners:
                return owners.index(endpoint.url) - len(owners)
            return (hashed ^ endpoint.seed) * 0x9E3779B1 & 0xFFFFFFFF

        return weigh

    def order(self, bucket: str, key: str) -> list[Endpoint]:
        """Return the endpoints in the order in which the calls for a key try them."""
        weigh = self.weigher(bucket, key)
        return sorted(self.endpoints, key=lambda endpoint: (self._tier(endpoint), weigh(endpoint)))

    def rank(self, endpoint: Endpoint, cluster_id: str | None = None) -> Rank:
        is_suspended = time.monotonic() < endpoint.suspended_until
        is_slow = endpoint.slow and self.hedging
        return Rank(
            # The probes of a slow endpoint show when it responds again, so no call needs to try it.
            endpoint.failures > 0 and (is_suspended or is_slow),
            endpoint.cluster_id not in (None, cluster_id or self.id),
            endpoint.lacks_quorum,
            is_suspended,
            is_slow,
            -endpoint.responded_at if is_slow else 0,
        )

    def best_endpoints(self) -> list[Endpoint]:
        """Return the healthy endpoints among which only the key decides."""
        if len(self.endpoints) == 1:  # A balancer is not probed, so it may count as slow for a long time.
            return list(self.endpoints)

        healthy = [endpoint for endpoint in self.endpoints if not any(self.rank(endpoint))]
        tier = min(map(self._tier, healthy), default=0)
        return [endpoint for endpoint in healthy if self._tier(endpoint) == tier]

    def _tier(self, endpoint: Endpoint) -> int:
        """Prefer the members in the client's zone to other members, and those to balancers and former members."""
        return 2 if endpoint.zone is None else int(endpoint.zone != self.zone)

    def set_members(self, zones: Mapping[str, str], etag: str, ring: Ring | None = None) -> None:
        """Replace the members, which are given by their URLs. Known endpoints keep their history."""
        known = {endpoint.url: endpoint for endpoint in (*self.members, *self.configured)}
        self.members = [member for url in zones if (member := known.get(url) or self._discover(url))]
        for endpoint in (*self.configured, *self.members):
            endpoint.zone = zones.get(endpoint.url)

        self.ring, self.ring_etag = ring, etag
        self._update_endpoints()

    def _discover(self, url: str) -> Endpoint | None:
        """Return an endpoint for a member, unless its requests would take another route than the application chose.

        For example, NO_PROXY often names the cluster's host name, but not the addresses of its members.
        """
        with suppress(ValueError):  # The proxy is of an unsupported kind, so no configured endpoint uses it.
            member = Endpoint(url, is_discovered=True)
            if any(member.proxy is endpoint.proxy for endpoint in self.configured):
                return member
        return None

    def set_confirmed(self, endpoint: Endpoint, is_confirmed: bool) -> None:
        if endpoint.is_discovered and endpoint.is_confirmed != is_confirmed:
            endpoint.is_confirmed = is_confirmed
            self._update_endpoints()

    def _update_endpoints(self) -> None:
        def usable() -> list[Endpoint]:
            return [*self.configured, *(endpoint for endpoint in self.members if endpoint.is_confirmed)]

        while self.endpoints != (current := usable()):  # Another thread may store an older list meanwhile.
            self.endpoints = current

    def hedge_delay(self, *, write: bool, default: float = PROBE_HEDGE_DELAY) -> float:
        return min((self.writes if write else self.reads).hedge_delay or default, self.attempt_timeout)

    def record_upload(self, size: int, took: float, *, write: bool) -> None:
        """Adapt `hedged_bytes`. Buffers hide the progress of an upload, so only a response reveals its speed."""
        delay = self.hedge_delay(write=write, default=FIRST_HEDGE_DELAY)
        if took <= delay / 2:
            self.hedged_bytes = min(max(self.hedged_bytes, 2 * size), MAX_HEDGED_BYTES)
        elif took > delay and size > MIN_HEDGED_BYTES:
            self.hedged_bytes = max(min(self.hedged_bytes, size // 2), MIN_HEDGED_BYTES)

    def record_id(self, endpoint: Endpoint, reported: str | None) -> None:
        """Stay with the first cluster that responds, until one of its configured endpoints leads to another."""
        if endpoint.is_discovered:
            if reported != self.id:
                self.set_confirmed(endpoint, False)
        elif reported:
            if self.id in (None, endpoint.cluster_id) and self.id != reported:
                self.id = reported
                self.hedge_policies.clear()
                self.set_members({}, "")
            endpoint.cluster_id = reported

    def record_policy(self, bucket: str, policy: str) -> None:
        if bucket not in self.hedge_policies and len(self.hedge_policies) >= MAX_KNOWN_BUCKETS:
            self.hedge_policies.clear()
        self.hedge_policies[bucket] = policy

    def may_be_sequential(self, bucket: str) -> bool:
        return self.hedge_policies.get(bucket, SEQUENTIAL) == SEQUENTIAL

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
