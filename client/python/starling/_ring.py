"""The owners of each key, as GET /v1/ring lists them. A node that is no owner must forward a write."""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import unquote


class Ring:
    def __init__(self, document: Mapping[str, Any], scheme: str) -> None:
        urls = [scheme + member["http"] for member in document["members"]]
        is_supported = document["hash"] == "xxh64"
        self._owners = [[urls[i] for i in owners] for owners in document["owners"]] if is_supported else []
        self._buckets = {
            name: (bucket.get("stored_name") or name, bucket.get("partition_delimiter"))
            for name, bucket in (document.get("buckets") or {}).items()
        }

    def owners(self, bucket_path: str, key: str) -> Sequence[str]:
        """Return the URLs of a key's owners, in ring order."""
        if not self._owners:
            return ()

        name = unquote(bucket_path.rpartition("/")[2])
        stored_name, delimiter = self._buckets.get(name) or (name, None)
        partition_key = key.partition(delimiter)[0] if delimiter else key
        position = xxh64(f"{stored_name}\0{partition_key}".encode(errors="surrogateescape"))
        return self._owners[position * len(self._owners) >> 64]


_MASK = 2**64 - 1
_P1, _P2, _P3 = 0x9E3779B185EBCA87, 0xC2B2AE3D27D4EB4F, 0x165667B19E3779F9
_P4, _P5 = 0x85EBCA77C2B2AE63, 0x27D4EB2F165667C5


def _rotate(x: int, bits: int) -> int:
    x &= _MASK
    return (x << bits | x >> 64 - bits) & _MASK


def _round(accumulator: int, lane: int) -> int:
    return _rotate(accumulator + lane * _P2, 31) * _P1 & _MASK


def xxh64(data: bytes) -> int:
    """Return XXH64 with seed 0. A library for it would be one more compiled dependency of every application."""
    lanes = struct.unpack_from(f"<{len(data) // 8}Q", data)
    striped, h = len(data) // 32 * 4, _P5
    if striped:
        sums = [_P1 + _P2, _P2, 0, -_P1]
        for i in range(striped):
            sums[i % 4] = _round(sums[i % 4], lanes[i])
        h = sum(map(_rotate, sums, (1, 7, 12, 18)))
        for lane in sums:
            h = (h ^ _round(0, lane)) * _P1 + _P4

    h += len(data)
    for lane in lanes[striped:]:
        h = _rotate(h ^ _round(0, lane), 27) * _P1 + _P4

    rest = data[8 * len(lanes) :]
    if len(rest) >= 4:
        h, rest = _rotate(h ^ int.from_bytes(rest[:4], "little") * _P1, 23) * _P2 + _P3, rest[4:]
    for byte in rest:
        h = _rotate(h ^ byte * _P5, 11) * _P1

    h &= _MASK
    h = (h ^ h >> 33) * _P2 & _MASK
    h = (h ^ h >> 29) * _P3 & _MASK
    return h ^ h >> 32
