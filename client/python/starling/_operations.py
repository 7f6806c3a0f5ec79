"""The edits of a map, and the operations of a batch or a transaction."""

from __future__ import annotations

import enum
import secrets
from base64 import b64encode
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from decimal import Decimal
from typing import Any, ClassVar, TypeAlias, TypeVar

from ._scalars import NULL, Operator, Scalar, encode_scalar
from ._values import Data, Duration, check_context, encode, encode_key, format_duration

Path: TypeAlias = str | Sequence[str]
Number: TypeAlias = int | float | Decimal
T = TypeVar("T")


class _Omitted(enum.Enum):
    OMITTED = enum.auto()

    def __repr__(self) -> str:
        return "OMITTED"


OMITTED: Any = _Omitted.OMITTED
"""The default of an option that restricts a write. None is rejected, because it would silently lift the restriction."""

_REMEDIES = {
    "if_match": "pass an ETag, or use if_absent=True for a key that had no value",
    "context": "pass a context, or NO_CONTEXT to put a key that had no value",
    "min": "pass a number",
    "max": "pass a number",
    "after": "pass a key",
    "before": "pass a key",
}


def guard(name: str, value: T, if_absent: bool = False) -> T | None:
    """Return the value of an option that restricts a write, or None if the caller has omitted it.

    With `if_absent`, the value may be None, because the write cannot replace anything.
    """
    if value is None and not if_absent:
        raise TypeError(f"{name} is None, so the write would ignore it; {_REMEDIES[name]}, or omit it")
    return None if value is OMITTED else value


def etag_condition(if_match: str | None, if_absent: bool) -> str | None:
    """Return the ETag that a write requires, or None if it requires none."""
    if if_match == "":
        raise ValueError("if_match is empty; pass the etag of a get or a put")
    return guard("if_match", if_match, if_absent)


@dataclass(frozen=True)
class Edit:
    """One edit of a map, for `Bucket.patch`.

    The functions that return one take a path, which is the name of a field or a list of nested names.
    Names may contain any characters, but a name that starts with a slash needs the list, because it looks
    like a JSON Pointer.
    """

    document: Mapping[str, Any]

    _not_data: ClassVar = (
        "an edit such as increment() cannot be a part of a value or of a dict of fields; "
        'pass patch() a list of edits, as in [set_field("title", "New"), increment("likes")]'
    )


Edits: TypeAlias = Edit | Sequence[Edit] | Mapping[str, Any]


def _edit(op: str, path: Path, **fields: Any) -> Edit:
    if isinstance(path, str) and path.startswith("/"):
        raise ValueError(
            f"the path {path!r} starts with a slash, but edits do not take JSON Pointers; pass a list of names, as in "
            f"{path[1:].split('/')}, or {[path]} if the slash belongs to the name"
        )

    return Edit({"op": op, "path": to_pointer(path), **fields})


def to_pointer(path: Path) -> str:
    """Return the JSON Pointer for a name or a list of nested names."""
    names = [path] if isinstance(path, str) else path
    if not isinstance(names, Sequence) or not all(isinstance(name, str) for name in names):
        raise TypeError(f"the path is {path!r}; must be a string or a list of strings")
    return "".join("/" + name.replace("~", "~0").replace("/", "~1") for name in names)


def set_field(path: Path, value: Any) -> Edit:
    """Write a field, and create its parents if necessary."""
    return _edit("set", path, value=value)


def remove_field(path: Path) -> Edit:
    """Remove a field and everything in it. The field need not exist."""
    return _edit("remove", path)


def add_to_set(path: Path, member: Any) -> Edit:
    """Add a member to a set, and create the set if necessary."""
    return _edit("add-to-set", path, value=member)


def remove_from_set(path: Path, member: Any) -> Edit:
    """Remove a member from a set. The member need not exist."""
    return _edit("remove-from-set", path, value=member)


def increment(path: Path, delta: Number = 1, *, min: Number = OMITTED, max: Number = OMITTED) -> Edit:
    """Add to a counter, which starts at 0. In a map bucket, `delta` must be a 64-bit integer.

    A linearizable bucket adds any number exactly, so that 0.1 + 0.2 is 0.3. There, the patch raises
    ConditionFailedError instead of stepping down past `min`, or up past `max`.
    """
    return _edit("increment", path, **step(delta, min, max))


def step(delta: Number, min: Number, max: Number) -> dict[str, Number]:
    """Return the wire form of an increment."""
    return {"delta": delta, **{name: n for name, n in [("min", min), ("max", max)] if guard(name, n) is not None}}


def require(path: Path, value: Any) -> Edit:
    """Make a patch in a linearizable bucket raise ConditionFailedError unless a field equals the value.

    This is the `test` of RFC 6902. pytest would collect a function with that name.
    """
    return _edit("test", path, value=value)


def require_that(path: Path, operator: Operator, value: Scalar) -> Edit:
    """Like `require`, but compare a field exactly as a filter does, as in `require_that("stock", ">=", 3)`."""
    encode_scalar("the value of require_that", value)  # Reject what a filter would reject.
    return _edit("test", path, operator=operator, value=None if value is NULL else value)


def require_absent(path: Path) -> Edit:
    """Like `require`, but the field must not exist."""
    return _edit("test-absent", path)


def patch_document(edits: Edits) -> Data:
    if isinstance(edits, Edit):
        return [edits.document]
    if isinstance(edits, Mapping):
        return dict(edits)

    is_list = isinstance(edits, Iterable) and not isinstance(edits, (str, bytes))
    items = list(edits) if is_list else []
    if is_list and all(isinstance(item, Edit) for item in items):
        return [item.document for item in items]

    found = "a list with something other than an edit" if is_list else f"of type {type(edits).__name__}"
    raise TypeError(
        f"the patch is {found}; pass a dict of the fields to change, or a list of edits such as set_field() and "
        "increment(). To store a list in a field, use set_field()"
    )


@dataclass(frozen=True)
class Get:
    """`Bucket.get` in a batch or a transaction."""

    key: str
    _: KW_ONLY
    bucket: str | None = None  # Only a transaction can span buckets.
    context: str | None = None


@dataclass(frozen=True)
class Put:
    """`Bucket.put` in a batch or a transaction."""

    key: str
    value: Data
    _: KW_ONLY
    bucket: str | None = None
    ttl: Duration | None = None
    context: str | None = OMITTED
    if_match: str | None = OMITTED
    if_absent: bool = False
    content_type: str | None = None
    meta: Mapping[str, str] | None = None
    idempotency_key: str | None = None


@dataclass(frozen=True)
class Delete:
    """`Bucket.delete` in a batch or a transaction."""

    key: str
    _: KW_ONLY
    bucket: str | None = None
    context: str = OMITTED
    if_match: str = OMITTED
    idempotency_key: str | None = None


@dataclass(frozen=True)
class Add:
    """`Bucket.add` in a batch or a transaction."""

    key: str
    delta: int = 1
    _: KW_ONLY
    bucket: str | None = None
    min: int = OMITTED
    max: int = OMITTED
    ttl: Duration | None = None
    initial_ttl: Duration | None = None
    if_match: str = OMITTED
    idempotency_key: str | None = None


@dataclass(frozen=True)
class Patch:
    """`Bucket.patch` in a batch or a transaction."""

    key: str
    edits: Edits
    _: KW_ONLY
    bucket: str | None = None
    ttl: Duration | None = None
    initial_ttl: Duration | None = None
    context: str = OMITTED
    if_match: str = OMITTED
    idempotency_key: str | None = None


@dataclass(frozen=True)
class Check:
    """A condition of a transaction on a key that it does not write.

    `tests` holds `require`, `require_that` and `require_absent` edits. With `if_match="*"`, the key must have
    a value.
    """

    key: str
    tests: Edits | None = None
    _: KW_ONLY
    bucket: str | None = None
    if_match: str = OMITTED
    if_absent: bool = False


Operation: TypeAlias = Get | Put | Delete | Add | Patch


def operation_document(op: Operation) -> dict[str, Any]:
    """Return the wire form of `op`, and give a write an idempotency key if it has none."""
    if not isinstance(op, (Get, Put, Delete, Add, Patch)):
        raise TypeError(f"an operation has type {type(op).__name__}; must be a Get, Put, Delete, Add or Patch")

    doc: dict[str, Any] = {**vars(op), "op": type(op).__name__.lower()}
    check_context(doc.get("context"))
    doc["key_base64"] = b64encode(encode_key(doc.pop("key"))).decode()
    doc["ttl"] = format_duration(doc.get("ttl"))
    doc["initial_ttl"] = format_duration(doc.get("initial_ttl"))
    if not isinstance(op, Get):
        if_absent = doc.pop("if_absent", False)
        doc.update({name: guard(name, doc[name], if_absent) for name in doc.keys() & {"context", "min", "max"}})
        doc.update(if_match=etag_condition(op.if_match, if_absent), if_none_match="*" if if_absent else None)
        doc["idempotency_key"] = op.idempotency_key or secrets.token_hex(16)
    if isinstance(op, Put):
        data, content_type = encode(doc.pop("value"))
        doc.update(value_base64=b64encode(data).decode(), content_type=op.content_type or content_type)
    if isinstance(op, Patch):
        doc["patch"] = patch_document(doc.pop("edits"))
    return {name: value for name, value in doc.items() if value is not None}
