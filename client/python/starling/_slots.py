"""The limit on the requests that a client has in flight. See "Limiting connections" in docs/build/clients.md.

Like the rest of the shared state, this has no mutex. A thread takes a slot first, and returns it if that was
one too many. A waiter is woken to try again, and is not handed a slot.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Callable

from ._clock import time
from ._cluster import Cluster
from ._endpoint import Endpoint
from ._io import wake_first

DEFAULT_MAX_CONNECTIONS = 256


class Slot:
    """The claim of one request and its hedge. Its owner must call `release`, even without a slot.

    An endpoint may take a slot only while it holds fewer slots than are free. Frozen nodes therefore always
    leave some for the others, however many are frozen. See Choudhury and Hahne, "Dynamic Queue Length
    Thresholds for Shared-Memory Packet Switches" (1998).
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._slots = cluster.io.pool().slots
        self._endpoint: Endpoint | None = None

    def try_acquire(self, endpoint: Endpoint) -> bool:
        """Take a slot, if that needs no wait."""
        return not self._slots.queues.get(endpoint) and self._take(endpoint)

    async def acquire(self, pick: Callable[[], Endpoint | None], deadline: float, *, is_urgent: bool = False) -> bool:
        """Wait for a slot at the endpoint that `pick` prefers, which may change during the wait.

        Return False at the monotonic `deadline`, or if `pick` returns None. An urgent caller goes before those
        that are already waiting.
        """
        endpoint = pick()
        while endpoint and time.monotonic() < deadline:
            queue, turn = self._slots.queues.setdefault(endpoint, deque()), self._cluster.io.Event()
            (queue.appendleft if is_urgent else queue.append)(turn)
            try:
                self._wake_waiters()  # A slot may have been released before this waiter was in the queue.
                await turn.wait_for(min(deadline - time.monotonic(), 3600))
            finally:
                turn.set()  # `wake_first` skips a waiter that has left.

            previous, endpoint = endpoint, pick()
            if endpoint and self._take(endpoint):
                self._wake_waiters(may_move=True)
                return True

            is_urgent = endpoint is previous  # The waiter keeps its place.
            if not is_urgent:
                self._wake_waiters(may_move=True)
        return False

    def release(self) -> None:
        self._give_back()
        if self._slots.queues:
            self._wake_waiters(may_move=True)

    def _take(self, endpoint: Endpoint) -> bool:
        slots = self._slots
        held = slots.taken_by.setdefault(endpoint, set())
        self._endpoint = endpoint
        slots.taken.add(weakref.ref(self, slots.taken.discard))
        held.add(weakref.ref(self, held.discard))

        if self._has_room(endpoint, own=1):
            return True
        self._give_back()
        return False

    def _give_back(self) -> None:
        endpoint, self._endpoint = self._endpoint, None
        if endpoint:
            self._slots.taken_by[endpoint].discard(weakref.ref(self))
            self._slots.taken.discard(weakref.ref(self))

    def _has_room(self, endpoint: Endpoint, own: int = 0) -> bool:
        """Report whether the endpoint may take a slot, not counting the `own` slots that it has just taken."""
        free = self._cluster.max_connections - len(self._slots.taken) + own
        held = len(self._slots.taken_by.get(endpoint, ())) - own
        return free > (held if len(self._cluster.endpoints) > 1 else 0)

    def _wake_waiters(self, *, may_move: bool = False) -> None:
        """Wake the first waiter of each endpoint that has room, and if it `may_move`, of each avoided endpoint."""
        for endpoint, queue in self._slots.queues.copy().items():
            if queue and (self._has_room(endpoint) or (may_move and self._is_avoided(endpoint))):
                wake_first(queue)

    def _is_avoided(self, endpoint: Endpoint) -> bool:
        return any(self._cluster.rank(endpoint))
