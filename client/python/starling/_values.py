"""Keys and values, and their forms on the wire."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta, timezone
from decimal import Context, Decimal
from email.utils import parsedate_to_datetime
from typing import Any, NoReturn, TypeAlias

from ._errors import StarlingError

NO_CONTEXT = "none"
"""The context that covers no writes. A put with it becomes a sibling of any existing value."""

# A node sends no context with chosen fields, but a put with an empty context would replace the whole document.
CHOSEN_FIELDS_CONTEXT = "(chosen fields)"

Data: TypeAlias = bytes | str | int | float | Decimal | datetime | Mapping[str, Any] | Sequence[Any]
"""What can be stored. Bytes are stored as they are, a string as UTF-8 text, and the rest as JSON."""

Duration: TypeAlias = float | timedelta
META_HEADER = "x-starling-meta-"
PARTIAL_HEADER = "starling-partial-read"

_TOKEN = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_INVALID_IN_HEADER = re.compile(r"[\0-\10\12-\37\177\ud800-\udfff]")


def _reject_as_json(value: Any) -> NoReturn:
    reason = getattr(value, "_not_data", f"cannot store {type(value).__name__} as JSON; pass plain data, text or bytes")
    raise TypeError(reason)


_encode_json = json.JSONEncoder(
    separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=_reject_as_json
).encode

_PLAIN_TYPES = frozenset({str, int, float, bool, type(None)})
_NO_TRAPS = Context(traps=[])


class _LongFloat(float):
    """A number that a float cannot hold. It is encoded with the digits that were read."""

    text: str


@dataclass(frozen=True)
class Value:
    """The result of reading a key.

    Attributes:
        context: Identifies the writes that the read has seen. A write with it replaces exactly those.
            A value with chosen fields has a placeholder instead, which every call rejects.
        meta: The metadata, with names in lower case.
        modified: The time of the write by a node's clock, to within a second.
        expires: The expiry time, or None for a value without a TTL.
        etag: The version, for use as `if_match`. It is empty in a listing, and after a delete or a patch.
        fence: The fencing token in a linearizable bucket. It is 0 elsewhere, and in listings.
        siblings: The concurrent values, oldest first, if there are several.
        partial: Whether fewer than R replicas responded, so that acknowledged writes may be missing. In a
            listing, a scan or a query, it is true from the first partial page on.
    """

    key: str
    _data: bytes | None
    context: str
    content_type: str = ""
    meta: Mapping[str, str] = field(default_factory=dict)
    modified: datetime | None = None
    expires: datetime | None = None
    etag: str = ""
    fence: int = 0
    siblings: Sequence[Value] = ()
    partial: bool = False
    # The floats that `json` has returned, by their text, if encoding them would change that text.
    _inexact: dict[str, float] = field(default_factory=dict, init=False, repr=False, compare=False)

    @property
    def data(self) -> bytes:
        """The content. Raises SiblingsError if the key has siblings that no resolver has merged."""
        if self._data is None:
            raise siblings_error(self)
        return self._data

    @property
    def text(self) -> str:
        """The content, decoded as UTF-8."""
        return self.data.decode()

    def json(self, *, parse_float: Callable[[str], Any] | None = None) -> Any:
        """Return the content, parsed as JSON.

        Integers are exact. Other numbers become floats, but keep their exact value if you pass them unchanged
        to a write, a condition or a query. To calculate with all digits, pass `parse_float=Decimal`.
        """
        return json.loads(self.data, parse_float=parse_float or self._parse_float)

    def _parse_float(self, text: str) -> float:
        number = float(text)
        if repr(number) == text:
            return number

        # Some serializers reject a subclass of float, so a number such as 19.90 stays a plain float.
        if Decimal(repr(number)) == Decimal(text, _NO_TRAPS):
            return self._inexact.setdefault(text, number)

        long = _LongFloat(number)
        long.text = text
        return long


@dataclass(frozen=True)
class Written:
    """The result of a put or a delete. The attributes are those of `Value`, after the write."""

    context: str
    etag: str = ""
    fence: int = 0


@dataclass(frozen=True)
class Page:
    """A part of a listing or a query.

    Attributes:
        next: The `cursor` of the next page. It is None at the end.
        partial: Whether this or an earlier page was read from too few owners.
    """

    values: list[Value]
    next: str | None
    partial: bool = False


@dataclass(frozen=True)
class ScanPage:
    """A part of a scan. It can be empty without being the last.

    Attributes:
        values: The values of `keys`, or an empty list if they were not requested.
        cursor: Resumes the scan after this page, at any node. It is None once the scan is complete.
        partial: Whether this or an earlier page was read from too few owners.
    """

    keys: list[str]
    values: list[Value]
    cursor: str | None
    partial: bool = False


Resolver: TypeAlias = Callable[[Sequence[Value]], Value | Data]
"""Merges siblings, which it receives oldest first. It returns one of them, or new content."""


def latest(siblings: Sequence[Value]) -> Value:
    """A resolver that keeps the sibling written last by the nodes' clocks, and loses the others."""
    return siblings[-1]


class SiblingsError(StarlingError):
    """A key has concurrent values, and the bucket handle has no resolver.

    A put with `context` replaces all of `siblings`.
    """

    def __init__(self, message: str, siblings: Sequence[Value] = (), context: str = "") -> None:
        super().__init__(message)
        self.siblings = siblings
        self.context = context


def siblings_error(value: Value) -> SiblingsError:
    message = f"key {value.key!r} has {len(value.siblings)} siblings; pass resolve= to bucket() to merge them"
    return SiblingsError(message, value.siblings, value.context)


def resolved(value: Value, resolve: Resolver | None) -> Value:
    """Merge the siblings of `value`, if it has any and there is a resolver."""
    if not value.siblings or not resolve:
        return value
    merged = resolve(value.siblings)
    if not isinstance(merged, Value):
        merged = replace(value.siblings[-1], _data=encode(merged, value.siblings)[0], expires=None)
    # The merge must not expire before any of its parts would have.
    times = [s.expires for s in value.siblings if s.expires]
    expires = merged.expires or (max(times) if len(times) == len(value.siblings) else None)
    return replace(merged, expires=expires, etag=value.etag, siblings=value.siblings, partial=value.partial)


def encode(data: Data, sources: Sequence[Value] = ()) -> tuple[bytes, str]:
    """Return the bytes and the default content type of `data`. Numbers from `sources` keep their text."""
    if data is None:
        raise TypeError("the value is None; return the new value from the callback, or use delete()")
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data), "application/octet-stream"
    if isinstance(data, str):
        return data.encode(), "text/plain; charset=utf-8"
    literals = {id(number): text for source in sources for text, number in source._inexact.items()}
    try:
        return format_json(data, literals).encode(), "application/json"
    except RecursionError:
        raise ValueError("the value contains itself, or is nested too deeply") from None


def format_json(data: Any, literals: Mapping[int, str]) -> str:
    """Encode a value, an edit, a condition or a bound, using the text in `literals` for the objects with those IDs."""
    if isinstance(data, (dict, list, tuple)):
        items = data.values() if isinstance(data, dict) else data
        if not literals and _PLAIN_TYPES.issuperset(map(type, items)):
            return _encode_json(data)  # This is several times faster.

        texts = [format_json(item, literals) for item in items]
        if isinstance(data, dict):
            return "{" + ",".join(map("{}:{}".format, map(_format_name, data), texts)) + "}"
        return "[" + ",".join(texts) + "]"

    if isinstance(data, _LongFloat):
        return data.text
    if isinstance(data, Decimal):
        if not data.is_finite():
            raise ValueError(f"cannot store {data} as JSON; pass a finite number")
        return str(data)
    if isinstance(data, datetime):
        return _format_time(data)
    return literals.get(id(data)) or _encode_json(data)


def _format_name(name: object) -> str:
    # Encoding a name in a dict of its own applies the rules for names that are not strings.
    return _encode_json(name) if isinstance(name, str) else _encode_json({name: 0})[1:-3]


def _format_time(time: datetime) -> str:
    """Return a JSON string that sorts in the order of the times, and is the same in Go and TypeScript."""
    if time.utcoffset() is None:
        raise ValueError(f"the datetime {time} has no time zone; pass one such as datetime.now(timezone.utc)")
    return '"' + time.astimezone(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", 'Z"')


def seconds(duration: Duration, name: str = "a duration") -> float:
    if not isinstance(duration, timedelta) and not hasattr(duration, "__float__"):
        raise TypeError(f"{name} is {duration!r}; must be a number of seconds or a timedelta")
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def format_duration(duration: Duration | None) -> str | None:
    return None if duration is None else f"{round(seconds(duration) * 1000)}ms"


def encode_key(key: str) -> bytes:
    if not isinstance(key, str):
        raise TypeError(f"the key or prefix has type {type(key).__name__}; must be a string")

    raw = key.encode(errors="surrogateescape")
    if not 1 <= len(raw) <= 1280:
        raise ValueError(f"the key or prefix is {len(raw)} bytes long; must be 1 to 1280")
    return raw


def decode_key(doc: Mapping[str, Any], name: str = "key") -> str:
    return doc.get(name) or b64decode(doc[name + "_base64"]).decode(errors="surrogateescape")


def parse_time(text: str | None) -> datetime | None:
    """Parse a time in the format of RFC 3339, or an HTTP date."""
    if not text:
        return None
    return datetime.fromisoformat(text.replace("Z", "+00:00")) if text[0].isdigit() else parsedate_to_datetime(text)


def check_header(name: str, value: str) -> str:
    """Return the value as a node would read it. An invalid header could change the rest of the request."""
    if not isinstance(value, str):
        raise TypeError(f"the value for the header {name} has type {type(value).__name__}; must be a string")

    value = value.strip()
    if not _TOKEN.fullmatch(name) or _INVALID_IN_HEADER.search(value):
        raise ValueError(f"header {name!r} has an invalid name, or a control character in its value")
    return value


def check_context(context: object) -> None:
    if context == CHOSEN_FIELDS_CONTEXT:
        raise ValueError(
            "a value with chosen fields has no context, and cannot be written back; "
            "get the whole value, or use update() or patch()"
        )


def value_from_document(key: str, doc: Mapping[str, Any]) -> Value:
    """Decode the JSON form that siblings, listings, batches and feeds share."""
    context, etag = doc["context"], doc.get("etag", "")
    mode = doc.get("partial_read")
    if "siblings" in doc:
        ordered = sorted(doc["siblings"], key=lambda s: (s["modified"], s.get("dot", "")))
        shared = {"context": context, "partial_read": mode}
        siblings = tuple(value_from_document(key, {**s, **shared}) for s in ordered)
        return Value(key, None, context, etag=etag, siblings=siblings, partial=bool(mode))
    return Value(
        key,
        b64decode(doc["value"]) if doc["encoding"] == "base64" else doc["value"].encode(),
        context,
        content_type=doc["content_type"],
        meta=doc.get("meta", {}),
        modified=parse_time(doc.get("modified")),
        expires=parse_time(doc.get("expires_at")),
        etag=etag,
        fence=int(doc.get("fence", 0)),
        partial=bool(mode),
    )


def written_from_headers(headers: Mapping[str, str]) -> Written:
    fence = int(headers.get("starling-fence", 0))
    return Written(headers["x-starling-context"], headers.get("etag", ""), fence)


def value_from_response(key: str, status: int, headers: Mapping[str, str], body: bytes) -> Value:
    version = written_from_headers(headers)
    mode = headers.get(PARTIAL_HEADER)
    if status == 300:
        return value_from_document(key, {**json.loads(body), "etag": version.etag, "partial_read": mode})
    return Value(
        key,
        body,
        version.context,
        content_type=headers.get("content-type", ""),
        meta={k.removeprefix(META_HEADER): v for k, v in headers.items() if k.startswith(META_HEADER)},
        modified=parse_time(headers.get("last-modified")),
        expires=parse_time(headers.get("starling-expires-at")),
        etag=version.etag,
        fence=version.fence,
        partial=bool(mode),
    )
