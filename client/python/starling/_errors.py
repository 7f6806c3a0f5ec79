"""The exceptions, and how a response is mapped to one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

ATTEMPT_REFUSED = "/problems/attempt-refused"  # The attempt missed its window, and had no effect.
HEDGE_REFUSED = "/problems/hedge-refused"
INDEX_NOT_READY = "/problems/index-not-ready"


class StarlingError(Exception):
    """A call failed. Invalid arguments raise ValueError or TypeError instead, and send nothing.

    Attributes:
        maybe_applied: Whether the write may have taken effect, or may still do so.
        applied: Whether the write has certainly taken effect, and only its result is lost.
            `maybe_applied` is then true as well.
        status: The HTTP status of the last error response, or 0 if there was none.
        problem: The server's problem document, or an empty mapping. Its "type" is a stable
            identifier, such as "/problems/value-too-large".
        failures: The operations for which a transaction was refused. Each has the "index" of its operation,
            a "type" and a "detail", and may have an "etag" and a "condition".
    """

    def __init__(
        self,
        message: str,
        *,
        maybe_applied: bool = False,
        status: int = 0,
        problem: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(message)
        self.maybe_applied = maybe_applied
        self.status = status
        self.problem = problem or {}
        self.applied = self.problem.get("applied") is True
        self.failures: list[Mapping[str, Any]] = self.problem.get("failures", [])

    def __str__(self) -> str:
        text = super().__str__()
        if self.applied:
            return text + " (the write was applied; do not repeat it)"
        if not self.maybe_applied:
            return text

        # A node describes only its own attempt.
        if "nothing was " in text.lower():
            return text + " (but an earlier attempt may have been applied)"
        return text + " (an attempt may have been applied)"


class UnavailableError(StarlingError):
    """No node completed the call before its timeout."""


class ClosedError(StarlingError, RuntimeError):
    """The client was closed before or during the call."""


class AccessError(StarlingError):
    """The credentials could not be obtained, were rejected (401), or lack a permission (403)."""


class ConditionFailedError(StarlingError):
    """The condition of a write was not met, and no attempt was applied."""


class CursorExpiredError(StarlingError):
    """A change feed cannot continue without missing changes. Start over without a cursor."""


class QuotaExceededError(StarlingError):
    """The write would grow a bucket that has reached its quota. The client does not retry it.

    If `maybe_applied` is true, an earlier attempt may have stored the value.
    """


class LockedError(StarlingError):
    """Another client held the lock for as long as the caller was willing to wait."""


class LeaseLostError(StarlingError):
    """A lease expired, was broken, or could not be renewed in time."""


class BatchError(StarlingError):
    """Some operations of a batch failed. `results` has each operation's result or StarlingError."""

    def __init__(self, message: str, results: Sequence[Any] = (), *, maybe_applied: bool = False) -> None:
        super().__init__(message, maybe_applied=maybe_applied)
        self.results = results


def has_type(error: StarlingError, problem_type: str) -> bool:
    return error.problem.get("type") == problem_type


def error_for(status: int, problem: Mapping[str, Any], *, write: bool = False) -> StarlingError:
    """Return the error for a response. `problem` is empty if the response came from a proxy."""
    kind = StarlingError
    if status in (429, 502, 503, 504) or problem.get("type") == ATTEMPT_REFUSED:
        kind = UnavailableError
    elif status in (401, 403):
        kind = AccessError
    elif problem.get("type") == "/problems/condition-failed":
        kind = ConditionFailedError
    elif problem.get("type") == "/problems/cursor-expired":
        kind = CursorExpiredError
    elif problem.get("type") == "/problems/quota-exceeded":
        kind = QuotaExceededError
    # A node says so if its 503 or 507 leaves the outcome unknown. A proxy cannot know.
    unknown = status in (500, 502, 504) if problem else status >= 500
    return kind(
        f"{problem.get('detail', 'The response is not from a Starling node.')} (HTTP {status})",
        maybe_applied=write and problem.get("maybe_applied", unknown),
        status=status,
        problem=problem,
    )


class decoding:
    """Report a malformed response as a StarlingError. A ValueError would mean that nothing was sent."""

    def __init__(self, *, write: bool = False) -> None:
        self._write = write

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, cause: BaseException | None, traceback: object) -> None:
        if isinstance(cause, (ValueError, LookupError, TypeError, AttributeError)):
            raise StarlingError(f"malformed response: {cause!r}", maybe_applied=self._write) from cause
