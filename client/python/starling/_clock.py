"""The clocks and timers of the package. All times are in seconds.

A node lives in real time, so the package must too, even while a test of the application fakes the time with
freezegun, time-machine or a mock. Other modules therefore import `time` from here, and do not use the timers
of asyncio directly.
"""

from __future__ import annotations

import asyncio
import importlib.machinery
import importlib.util
import sys
import threading
import time as _shared_time
from collections.abc import Callable, Iterable
from contextlib import suppress
from types import BuiltinFunctionType
from typing import Any, Protocol


def _load_private_time() -> Any:
    """Return a second instance of the `time` module, whose functions no test tool can find and replace."""
    importer = importlib.machinery.BuiltinImporter
    spec = importer.find_spec("time")
    assert spec
    module = importlib.util.module_from_spec(spec)
    importer.exec_module(module)
    return module


_private_time = _load_private_time()


class _RealTime:
    """The functions of the `time` module that the package needs."""

    def __init__(self) -> None:
        # Some versions of time-machine replace the C code of `monotonic`, but none replaces `perf_counter`.
        self.monotonic: Callable[[], float] = _private_time.perf_counter

    def time(self) -> float:
        # time-machine replaces the C code of `time`, which all instances of the module share.
        escape_hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
        clock = escape_hatch.time if escape_hatch and escape_hatch.is_travelling() else _private_time
        now: float = clock.time()
        return now

    def sleep(self, seconds: float) -> None:
        threading.Event().wait(seconds)  # Unlike the original `sleep`, this lets other greenlets run.


time = _RealTime()


def was_paused(due: float) -> bool:
    """Report whether a timer that was due at the given time is so late that this process must have been paused.

    Blocking code does that to an event loop. A node that seems slow may then not even have received its request.
    """
    return time.monotonic() - due > 0.025


class Timer(Protocol):
    def cancel(self) -> None: ...


def call_later(loop: asyncio.AbstractEventLoop, delay: float, callback: Callable[..., object], *args: Any) -> Timer:
    """Like `loop.call_later`, but the delay passes even if the loop's clock is frozen."""
    if _is_loop_clock_real():
        return loop.call_later(delay, callback, *args)
    return _ThreadTimer(loop, delay, lambda: callback(*args))


async def wait_first(futures: Iterable[asyncio.Future[Any]], timeout: float | None) -> None:
    """Wait until one of the futures is done, or the time is up. It cancels none of them."""
    if timeout is None or _is_loop_clock_real():
        await asyncio.wait(futures, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
        return

    loop = asyncio.get_running_loop()
    alarm = loop.create_future()
    timer = call_later(loop, timeout, alarm.set_result, None)
    try:
        await asyncio.wait([*futures, alarm], return_when=asyncio.FIRST_COMPLETED)
    finally:
        timer.cancel()


async def sleep(seconds: float) -> None:
    """Like `asyncio.sleep`, which tests often replace."""
    await wait_first([asyncio.get_running_loop().create_future()], seconds)


def _is_loop_clock_real() -> bool:
    return isinstance(_shared_time.monotonic, BuiltinFunctionType)


class _ThreadTimer:
    """A timer that waits in a thread, and calls back in an event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, delay: float, callback: Callable[[], object]) -> None:
        self._loop, self._callback = loop, callback
        self._is_canceled = False
        self._thread = threading.Timer(min(delay, threading.TIMEOUT_MAX), self._notify_loop)
        self._thread.daemon = True
        self._thread.start()

    def cancel(self) -> None:
        self._is_canceled = True
        self._thread.cancel()

    def _notify_loop(self) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._fire)

    def _fire(self) -> None:
        if not self._is_canceled:
            self._callback()
