"""The values with which queries, filters and edits compare a field."""

from __future__ import annotations

import enum
from datetime import datetime
from decimal import Decimal
from typing import Final, Literal, TypeAlias

from ._values import format_json


class _Null(enum.Enum):
    NULL = enum.auto()

    def __repr__(self) -> str:
        return "NULL"


NULL: Final = _Null.NULL
"""Matches a field that is null. None is rejected, because it often stands for a value that is missing."""

Bound: TypeAlias = str | int | float | Decimal | datetime
Scalar: TypeAlias = Bound | bool | _Null
Operator: TypeAlias = Literal["=", "!=", "<", "<=", ">", ">=", "prefix", "exists"]


def encode_scalar(name: str, value: object) -> str:
    """Return the JSON text of a value. `name` says where the caller has passed it."""
    if value is NULL:
        return "null"
    if value is None:
        raise TypeError(f"{name} is None; pass a value, or starling.NULL to match a field that is null")
    if not isinstance(value, (str, int, float, Decimal, datetime)):
        raise TypeError(f"{name} has type {type(value).__name__}; must be a string, a number, a boolean or a datetime")
    if type(value) in (float, Decimal) and not Decimal(str(value)).is_finite():
        raise ValueError(f"{name} is {value}; must be a finite number")
    return format_json(value, {})
