"""Following a change feed over successive connections."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TypeAlias

from ._attempt import NDJSON, Attempt, Request
from ._call import MAX_BACKOFF, Call
from ._clock import time
from ._errors import StarlingError, UnavailableError, decoding, error_for
from ._values import Resolver, Value, decode_key, encode, parse_time, resolved, value_from_document


@dataclass(frozen=True)
class Change:
    """The current state of a key. `value` is None if the key was deleted or has expired.

    In a feed, `expired` is true if the key has expired. It is false if the key was deleted, or if the
    cluster no longer knows the cause.
    """

    key: str
    value: Value | None
    expired: bool = False


@dataclass(frozen=True)
class Checkpoint:
    """A position in a feed.

    Attributes:
        cursor: Covers all earlier events. Pass it as `since`, with the same prefix, to resume.
        in_snapshot: True until all existing keys have been delivered.
        through: Every write that a strict quorum acknowledged before this time has been delivered.
        lag_seconds: The age of the oldest change that the node knows of and has not delivered.
        unreachable: The members whose changes cannot be read now.
        blocked: Why a changed key cannot be read, which delays the changes after it.
    """

    cursor: str
    in_snapshot: bool = False
    through: datetime | None = None
    lag_seconds: float = 0
    unreachable: Sequence[str] = ()
    blocked: str | None = None


@dataclass(frozen=True)
class SnapshotStart:
    """The existing keys follow, mixed with new changes. A mirror must discard its keys."""


@dataclass(frozen=True)
class SnapshotEnd:
    """All existing keys have been delivered."""


Event: TypeAlias = Change | Checkpoint | SnapshotStart | SnapshotEnd


async def follow(
    call: Call, path: str, params: dict[str, str | None], since: str | None, resolve: Resolver | None
) -> AsyncGenerator[Event, None]:
    headers = {"accept": NDJSON, "content-type": "application/json"}
    while True:
        # The cursor is sent in the body, because it can be too long for a proxy's request line.
        body = encode({"since": since or ""})[0]
        request = Request("POST", path, params, headers, body, stream=True)
        start, stream = time.monotonic(), None
        try:
            stream = await call.open(request)
            async for line in _lines(stream):
                with decoding():
                    event = _decode_event(line)
                if isinstance(event, Checkpoint):
                    since = event.cursor
                    # A node may send a checkpoint and fail at once, so the stream must have lasted.
                    if time.monotonic() - start >= MAX_BACKOFF:
                        call.reset_backoff()
                if isinstance(event, Change) and event.value:
                    event = Change(event.key, resolved(event.value, resolve))
                if event:
                    yield event
        except StarlingError as error:
            if not await call.wait_to_retry(error):
                raise
        finally:
            if stream:
                stream.release()


async def _lines(stream: Attempt) -> AsyncIterator[bytes]:
    async for lines in stream.read_lines():
        for line in lines:
            yield line
    raise UnavailableError(f"{stream.endpoint}: the stream was cut off")  # A feed has no regular end.


def _decode_event(line: bytes) -> Event | None:
    doc = json.loads(line)
    match doc["type"]:
        case "put":
            return Change(key := decode_key(doc), value_from_document(key, doc))
        case "delete":
            return Change(decode_key(doc), None, doc.get("expired", False))
        case "checkpoint":
            state = {k: doc[k] for k in ("in_snapshot", "lag_seconds", "unreachable", "blocked") if k in doc}
            return Checkpoint(doc["cursor"], through=parse_time(doc.get("through")), **state)
        case "snapshot_start":
            return SnapshotStart()
        case "snapshot_end":
            return SnapshotEnd()
        case "error":
            raise error_for(doc["error"]["status"], doc["error"])
    return None  # A later release may add types.
