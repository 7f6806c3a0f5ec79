"""The requests for the keys of one bucket."""

from __future__ import annotations

import re
import secrets
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple
from urllib.parse import quote, urlencode

from ._attempt import Request, Response
from ._call import Call
from ._errors import decoding
from ._operations import OMITTED, etag_condition, guard
from ._values import (
    META_HEADER,
    NO_CONTEXT,
    PARTIAL_HEADER,
    Data,
    Duration,
    Value,
    Written,
    check_context,
    check_header,
    encode,
    encode_key,
    format_duration,
    value_from_response,
    written_from_headers,
)

_PLAIN_KEY = re.compile(r"[\w-]{1,1280}", re.ASCII)
_PORTABLE_NAME = re.compile(r"[A-Za-z0-9-]*")


class State(NamedTuple):
    """The result of a read. Even an absent key has a context and an ETag."""

    value: Value | None
    context: str
    etag: str
    partial_mode: str = ""  # The bucket's conflict mode, if fewer than R replicas responded.


@dataclass(frozen=True)
class Routes:
    path: str
    params: Mapping[str, str | None]

    def strict(self) -> Routes:
        return Routes(self.path, {**self.params, "sloppy": "false"})

    def key_path(self, key: str) -> str:
        if isinstance(key, str) and _PLAIN_KEY.fullmatch(key):
            return f"{self.path}/keys/{key}"

        # Proxies would resolve "." and ".." as directory names.
        parts = encode_key(key).split(b"/")
        return f"{self.path}/keys/" + "%2F".join(
            "%2E" * len(p) if p in (b".", b"..") else quote(p) for p in parts
        )

    async def read(
        self,
        call: Call,
        key: str,
        *,
        context: str | None = None,
        after: State | None = None,
        wait: float = 0,
        precedes_put: bool = False,
    ) -> State:
        """Read a key. Given `after`, wait for another state, and return `after` itself if none comes."""
        check_context(context)
        headers = {} if context is None else {"x-starling-context": check_header("x-starling-context", context)}
        request = Request("GET", self.key_path(key), dict(self.params), headers, bucket=self.path, key=key)
        request.precedes_put = precedes_put
        if after:
            request.wait = max(wait, 0.001)
            request.headers["if-none-match"] = after.etag
        response = await call.send(request)
        if after and response.status == 304:
            return after
        with decoding():
            version = written_from_headers(response.headers)
            value = None if response.status in (404, 503) else value_from_response(key, *response)
            partial_mode = response.headers.get(PARTIAL_HEADER, "")
            return State(value, version.context or NO_CONTEXT, version.etag, partial_mode)

    async def write(
        self,
        call: Call,
        method: str,
        key: str,
        data: Data = b"",
        *,
        ttl: Duration | None = None,
        initial_ttl: Duration | None = None,
        expires: datetime | None = None,
        context: str | None = OMITTED,
        if_match: str | None = OMITTED,
        if_absent: bool = False,
        content_type: str | None = None,
        meta: Mapping[str, str] | None = None,
        idempotency_key: str | None = None,
        minimal: bool = False,
    ) -> Response:
        """Send a PUT, DELETE or PATCH, or the POST of an increment."""
        check_context(context)
        if context == "" and method == "DELETE":
            raise ValueError("context is empty, so the delete would remove any value; pass the context of a read")

        body, default_type = encode(data)
        headers = {"content-type": default_type, "idempotency-key": secrets.token_hex(16)}
        for name, value in [
            ("content-type", content_type or None),
            ("x-starling-context", guard("context", context, if_absent)),
            ("if-match", etag_condition(if_match, if_absent)),
            ("if-none-match", "*" if if_absent else None),
            ("idempotency-key", idempotency_key or None),
            ("prefer", "return=minimal" if minimal else None),
        ]:
            if value is not None:
                headers[name] = check_header(name, value)
        if meta:
            headers.update(_meta_headers(meta))

        params = {
            **self.params,
            "ttl": format_duration(ttl),
            "initial_ttl": format_duration(initial_ttl),
            "expires_at": expires.isoformat() if expires else None,
        }
        path = self.key_path(key) + ("/add" if method == "POST" else "")
        request = Request(method, path, params, headers, body, True, not idempotency_key, bucket=self.path, key=key)
        request.has_edits = method in ("PATCH", "POST")
        try:
            return await call.send(request)
        finally:
            call.forget_write()


def _meta_headers(meta: Mapping[str, str]) -> dict[str, str]:
    """Proxies such as nginx drop a header whose name has an underscore, so such entries share one header."""
    entries = {name: check_header(META_HEADER + name, value) for name, value in meta.items()}
    headers = {META_HEADER + name: value for name, value in entries.items() if _PORTABLE_NAME.fullmatch(name)}
    if others := {name: value for name, value in entries.items() if META_HEADER + name not in headers}:
        headers["starling-meta"] = urlencode(others)
    return headers


def written(response: Response) -> Written:
    with decoding(write=True):
        return written_from_headers(response.headers)
