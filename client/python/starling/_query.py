"""The wire form of queries, filters and chosen fields. The functions return JSON texts."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

from ._operations import Path, to_pointer
from ._scalars import Bound, Operator, Scalar, encode_scalar

Condition: TypeAlias = tuple[Path, Operator, Scalar]


@dataclass(frozen=True)
class AnyOf:
    """The result of `any_of`."""

    values: tuple[Scalar, ...]


Equal: TypeAlias = Sequence[Scalar | AnyOf]


def any_of(values: Iterable[Scalar]) -> AnyOf:
    """Return a first element for `equal` that matches any of up to 200 values.

    The results are merged in the order of the remaining fields. Without values, it matches nothing.
    """
    return AnyOf(tuple(_check_list("the argument of any_of", values)))


@dataclass(frozen=True)
class Count:
    """The number of documents that a query selects.

    Attributes:
        count: The number of documents. It is exact unless `estimated` is true.
        estimated: Whether the count is an estimate.
        partial: Whether some partition was counted at too few owners.
    """

    count: int
    estimated: bool = False
    partial: bool = False


@dataclass(frozen=True)
class IndexStatus:
    """An index, and how far the members have built it.

    Attributes:
        fields: The JSON Pointers of the index.
        ready: Whether enough members are ready and reachable for a query at quorum consistency.
        progress: The mean progress of the members that have responded, from 0 to 1.
        nodes: The status at each member, as the HTTP API describes it. Its "state" is "building", "paused",
            "ready" or "unreachable", and "reason" says why it is paused.
        skipped_keys: About how many keys have a value that the index cannot hold, such as one that is not JSON.
    """

    fields: Sequence[str]
    ready: bool
    progress: float
    nodes: Sequence[Mapping[str, Any]]
    skipped_keys: int = 0


@dataclass(frozen=True)
class IndexRange:
    """The entries of an index that a query or a count selects."""

    equal: Equal
    gt: Bound | None
    gte: Bound | None
    lt: Bound | None
    lte: Bound | None
    prefix: str

    @property
    def is_empty(self) -> bool:
        """Whether the first field has no alternatives, which a node would reject."""
        return AnyOf(()) in self.equal[:1]

    def encode(self) -> dict[str, str | None]:
        """Return the members of the request's body."""
        if isinstance(self.equal, (str, bytes)) or not isinstance(self.equal, Sequence):
            raise TypeError(f"equal has type {type(self.equal).__name__}; must be a list with a value for each field")

        equal = [
            _encode_array(encode_scalar("a value of any_of", v) for v in value.values)
            if i == 0 and isinstance(value, AnyOf)
            else encode_scalar(f"equal[{i}]", value)
            for i, value in enumerate(self.equal)
        ]
        bounds = {"gt": self.gt, "gte": self.gte, "lt": self.lt, "lte": self.lte, "prefix": self.prefix or None}
        encoded = {name: encode_scalar(name, bound) for name, bound in bounds.items() if bound is not None}
        return {"equal": _encode_array(equal), **encoded}


def encode_selection(
    fields: Sequence[Path] | None, where: Sequence[Condition], allow_partial: bool
) -> dict[str, str | None]:
    """Return the options that are the same in the body of a query and in the parameters of a listing or scan."""
    pointers = None if fields is None else [_field_pointer(field) for field in _check_list("fields", fields)]
    conditions = [_encode_condition(condition) for condition in _check_list("where", where)]
    return {
        "fields": None if pointers is None else json.dumps(pointers),
        "where": _encode_array(conditions) if conditions else None,
        "partial": "true" if allow_partial else None,
    }


def encode_object(members: Mapping[str, str | None]) -> bytes:
    """Return a JSON object with the members whose text is not None."""
    return ("{" + ",".join(f'"{name}":{text}' for name, text in members.items() if text is not None) + "}").encode()


def _encode_array(texts: Iterable[str]) -> str:
    return "[" + ",".join(texts) + "]"


def _encode_condition(condition: Condition) -> str:
    if not isinstance(condition, (tuple, list)) or len(condition) != 3:
        raise TypeError(f'where has the element {condition!r}; must be a list such as [("price", "<", 10)]')

    field, operator, value = condition
    pointer = _field_pointer(field)
    return _encode_array([json.dumps(pointer), json.dumps(operator), encode_scalar(f"the value for {pointer}", value)])


def _field_pointer(field: Path) -> str:
    """Unlike an edit, a read accepts a JSON Pointer, because indexes are declared with those."""
    return field if isinstance(field, str) and field.startswith("/") else to_pointer(field)


def _check_list(name: str, items: Iterable[Any]) -> Iterable[Any]:
    """Reject a string, which would pass as a list of its characters."""
    if isinstance(items, (str, bytes)) or not isinstance(items, Iterable):
        raise TypeError(f"{name} has type {type(items).__name__}; must be a list")
    return items
