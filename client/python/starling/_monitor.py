"""Moving a write in a linearizable bucket away from a silent node. See docs/design/hedging.md.

Its attempts must not race, so the client abandons the attempt and then retries, as it would after a timeout.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from ._attempt import Attempt
from ._clock import time, was_paused
from ._cluster import SEQUENTIAL
from ._endpoint import Endpoint
from ._members import query_policy, start_probe

# A node has this many checks to answer a probe. Counting checks instead of time keeps a pause of this process
# from using up the node's time.
CHECKS_PER_PATIENCE = 4


class Monitor:
    """Decides when to abandon one attempt. All times are in seconds.

    `patience` is how long the node has to answer a probe. `find_other` returns the endpoint to which the call
    could move from the given endpoint, if there is one.
    """

    def __init__(self, patience: float, find_other: Callable[[Endpoint], Endpoint | None]) -> None:
        self._patience, self._find_other = patience, find_other
        self._due = math.inf
        self._silent_checks = 0
        self._has_queried = False

    def check(self, attempt: Attempt) -> float:
        """Return the time until the next check, or raise TimeoutError to abandon the attempt.

        The first check must follow the end of the attempt's window.
        """
        cluster, endpoint, bucket = attempt.cluster, attempt.endpoint, attempt.request.bucket
        if not cluster.may_be_sequential(bucket) or cluster.io.closed:
            return math.inf

        now, is_late, interval = time.monotonic(), was_paused(self._due), self._patience / CHECKS_PER_PATIENCE
        self._due = now + interval

        # Any response shows that the node is only busy. The older the attempt is, the longer a response counts,
        # so that a long wait causes few probes.
        if is_late or endpoint.responded_at > (attempt.start + now) / 2 or not (other := self._find_other(endpoint)):
            self._silent_checks = 0
            return interval

        if endpoint.probed_at <= max(endpoint.responded_at, attempt.start):
            start_probe(cluster, endpoint)

        self._silent_checks += 1
        if self._silent_checks <= CHECKS_PER_PATIENCE:
            return interval

        if cluster.hedge_policies.get(bucket) == SEQUENTIAL:
            endpoint.mark_slow()
            raise TimeoutError("the node responded neither to the request nor to a probe")

        if not self._has_queried:
            self._has_queried = True
            query_policy(cluster, other, bucket, attempt.headers)
        return interval

    def connect_limit(self, attempt: Attempt) -> float:
        """Return the timeout for a connect that cannot be checked. Even a busy node accepts a connection at once."""
        is_measured = attempt.cluster.writes.hedge_delay is not None
        return attempt.window + self._patience if is_measured and self._find_other(attempt.endpoint) else math.inf
