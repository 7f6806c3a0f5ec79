"""The address of a node or a proxy, and what the client has observed there."""

from __future__ import annotations

import math
import zlib
from dataclasses import dataclass

from ._clock import time
from ._connection import Address, find_proxy

# All times are in seconds.
MAX_SUSPENSION = 15
PROBE_INTERVAL = 0.25
RELAPSE_PERIOD = 10  # An endpoint that is slow again within this time is avoided for twice as long.


@dataclass(eq=False)
class Endpoint:
    url: str
    is_discovered: bool = False  # Its address comes from the cluster, and not from the application.
    is_confirmed: bool = False  # The cluster has responded at a discovered address.
    confirmations: int = 0  # The tests of a discovered address since the last that succeeded.
    confirm_at: float = 0
    zone: str | None = None  # It is None unless the endpoint is known to be a member.
    failures: int = 0
    suspended_until: float = -math.inf
    cluster_id: str | None = None  # The cluster that last responded here.
    was_identified: bool = False  # It has responded to /healthz, although perhaps without the headers.
    responded_at: float = -math.inf
    clock_offset: float | None = None  # A lower bound of the node's clock minus the monotonic clock.
    lacks_quorum: bool = False  # The node's last response said that it cannot accept a quorum write.
    slow: bool = False  # Calls avoid the endpoint until a probe succeeds.
    probe_at: float = 0
    probed_at: float = -math.inf  # When the last probe started.
    recovered_at: float = -math.inf
    relapses: int = 0

    def __post_init__(self) -> None:
        self.address = Address(self.url)
        self.proxy = find_proxy(self.address)
        self.seed = zlib.crc32(self.url.encode())

    def __str__(self) -> str:
        return f"{self.url} through the proxy {self.proxy.host_and_port}" if self.proxy else self.url

    def suspend(self, seconds: float) -> None:
        self.suspended_until = time.monotonic() + min(seconds, MAX_SUSPENSION)

    def mark_slow(self) -> None:
        if not self.slow:
            now = time.monotonic()
            self.relapses = min(self.relapses + 1, 5) if now - self.recovered_at < RELAPSE_PERIOD else 0
            self.slow, self.probe_at = True, now + PROBE_INTERVAL * 2**self.relapses
