"""The two clients, and the blocking forms of a bucket, a listing and a lease."""

from __future__ import annotations

import functools
import math
import os
import re
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, ExitStack, contextmanager
from typing import Any, Concatenate, ParamSpec, TypeVar

from ._bucket import AsyncBucket, Consistency, Mode
from ._call import MAX_TIMEOUT
from ._cluster import Cluster, Stats
from ._endpoint import Endpoint
from ._io import IO, AsyncIO, BlockingIO, run
from ._lease import AsyncLease
from ._paging import AsyncListing
from ._slots import DEFAULT_MAX_CONNECTIONS
from ._values import Resolver

P = ParamSpec("P")
T = TypeVar("T")
DEFAULT_PORT = 4700


class _BaseClient:
    _io: type[IO]

    def __init__(
        self,
        endpoints: str | Sequence[str],
        *,
        token: str | Callable[[], str] | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 10,
        attempt_timeout: float = 3,
        max_connections: int = DEFAULT_MAX_CONNECTIONS,
        hedging: bool = True,
        sharing: bool = True,
        discovery: bool = True,
        zone: str | None = None,
    ) -> None:
        """Create a client, without connecting yet.

        Args:
            endpoints: The nodes or proxies to fail over between, as a list or separated by commas. Each
                is a URL or "host[:port]". The latter uses HTTPS if `token` or `tls` is set, and port 4700
                by default.
            token: An access token, or a function that returns the current one before each attempt.
            tls: The trusted CAs and an optional client certificate. The default trusts the system's CAs.
            timeout: The seconds for which a call keeps retrying, at most 1,740.
            attempt_timeout: The seconds for which a node may be silent during one attempt, at most 10.
            max_connections: How many requests a process or event loop may have in flight, not counting
                watches, feeds and hedges. Further calls wait, within their timeout. If there are several
                endpoints, each gets at most half.
            hedging: Whether a slow call is sent to another node, and slow nodes are avoided.
            sharing: Whether the concurrent calls of an AsyncClient share requests.
            discovery: Whether calls also go to the members that the cluster reports, if they can be reached.
            zone: The zone whose members are preferred. The default is STARLING_ZONE.

        HTTP_PROXY, HTTPS_PROXY, ALL_PROXY and NO_PROXY apply to all endpoints but loopback addresses. A
        member is used only if they give it the same route as one of `endpoints`.
        """
        if not 0 < timeout <= MAX_TIMEOUT:
            raise ValueError(f"timeout is {timeout}; must be above 0 and at most {MAX_TIMEOUT} seconds")
        if not 0.001 <= attempt_timeout <= 10:
            raise ValueError(f"attempt_timeout is {attempt_timeout}; must be from 0.001 to 10 seconds")
        if not isinstance(max_connections, int) or max_connections < 2:
            raise ValueError(f"max_connections is {max_connections!r}; must be a whole number of at least 2")
        for name, flag in {"hedging": hedging, "sharing": sharing, "discovery": discovery}.items():
            if not isinstance(flag, bool):
                raise TypeError(f"{name} is {flag!r}; must be True or False")
        if not endpoints:
            raise ValueError("no endpoints given")
        addresses = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        parsed = [_parse_endpoint(address.strip(), secure=bool(token or tls)) for address in addresses]
        if all(endpoint.url.startswith("http:") for endpoint in parsed):
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # Loading the CAs would only slow the start.

        io = self._io(tls or ssl.create_default_context())
        sharing = sharing and isinstance(io, AsyncIO)
        zone = zone or os.environ.get("STARLING_ZONE") or None
        self._cluster = Cluster(
            io, parsed, token, timeout, attempt_timeout, max_connections, hedging, sharing, discovery, zone
        )

    def stats(self) -> Stats:
        """Return the numbers of calls and hedges that this process has sent."""
        return self._cluster.budget.stats()


def _parse_endpoint(address: str, *, secure: bool) -> Endpoint:
    with_port = re.sub(r"^([\w.-]+|\[[\w:.]+\])(?=/|$)", rf"\1:{DEFAULT_PORT}", address)
    url = address if "://" in address else ("https://" if secure else "http://") + with_port
    if not re.fullmatch(r"https?://([\w.-]+|\[[\w:.]+\])(:\d+)?(/[^@?#\s]*)?", url):
        # The message does not quote the address, which may contain a password.
        raise ValueError("an endpoint must have the form [http[s]://]host[:port][/path]")
    if secure and url.startswith("http:"):
        raise ValueError(f"endpoint {url} is plain HTTP, but token or tls is set; use https")
    return Endpoint(url.rstrip("/"))


class AsyncClient(_BaseClient):
    """An asyncio client for one cluster. Tasks, event loops and forked processes can share it."""

    _io = AsyncIO

    def bucket(
        self,
        name: str,
        *,
        conflicts: Mode | None = None,
        resolve: Resolver | None = None,
        consistency: Consistency | None = None,
        sloppy: bool | None = None,
        on_partial: Callable[[str], object] | None = None,
    ) -> AsyncBucket:
        """Return a handle for a bucket. See `Client.bucket`."""
        return AsyncBucket(self._cluster, name, conflicts, resolve, consistency, sloppy, on_partial)

    async def aclose(self) -> None:
        """Close the connections. Running and later calls raise ClosedError.

        The holder of a lock sees its lease as lost, but keeps the lock until it leaves its block.
        """
        await self._cluster.io.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.aclose()


class Client(_BaseClient):
    """A blocking client for one cluster. Threads, greenlets and forked processes can share it."""

    _io = BlockingIO

    def bucket(
        self,
        name: str,
        *,
        conflicts: Mode | None = None,
        resolve: Resolver | None = None,
        consistency: Consistency | None = None,
        sloppy: bool | None = None,
        on_partial: Callable[[str], object] | None = None,
    ) -> Bucket:
        """Return a handle for a bucket, without sending a request.

        Args:
            conflicts: The mode that the bucket must have. Otherwise each call fails, and has no effect.
            resolve: Merges the siblings of every key that is read through the handle.
            consistency: How many replicas must respond. The default is the bucket's property.
            sloppy: Whether other nodes may stand in for owners that are down. The default is the bucket's.
            on_partial: Receives the key of each read to which fewer than R replicas responded, even if
                the read found no value. It must not raise.
        """
        return Bucket(AsyncBucket(self._cluster, name, conflicts, resolve, consistency, sloppy, on_partial))

    def close(self) -> None:
        """Close the connections. Running and later calls raise ClosedError.

        The holder of a lock sees its lease as lost, but keeps the lock until it leaves its block.
        """
        run(self._cluster.io.close())

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def _blocking(
    method: Callable[Concatenate[AsyncBucket, P], Awaitable[T]],
) -> Callable[Concatenate[Bucket, P], T]:
    @functools.wraps(method)
    def call(self: Bucket, /, *args: Any, **kwargs: Any) -> T:
        return run(method(self._bucket, *args, **kwargs))

    return call


def _blocking_generator(
    method: Callable[Concatenate[AsyncBucket, P], AsyncGenerator[T, None]],
) -> Callable[Concatenate[Bucket, P], Generator[T, None, None]]:
    @functools.wraps(method)
    def generate(self: Bucket, /, *args: Any, **kwargs: Any) -> Generator[T, None, None]:
        return _iterate(method(self._bucket, *args, **kwargs))

    return generate


def _blocking_listing(
    method: Callable[Concatenate[AsyncBucket, P], AsyncListing[T]],
) -> Callable[Concatenate[Bucket, P], Listing[T]]:
    @functools.wraps(method)
    def start(self: Bucket, /, *args: Any, **kwargs: Any) -> Listing[T]:
        return Listing(method(self._bucket, *args, **kwargs))

    return start


def _iterate(items: AsyncGenerator[T, None]) -> Generator[T, None, None]:
    async def advance() -> T:  # The generator must start inside `run`, hidden from any event loop.
        return await anext(items)

    try:
        while True:
            yield run(advance())
    except StopAsyncIteration:
        return
    finally:
        run(items.aclose())


def _blocking_lock(
    method: Callable[Concatenate[AsyncBucket, P], AbstractAsyncContextManager[AsyncLease]],
) -> Callable[Concatenate[Bucket, P], AbstractContextManager[Lease]]:
    @functools.wraps(method)
    @contextmanager
    def hold(self: Bucket, /, *args: Any, **kwargs: Any) -> Iterator[Lease]:
        manager = method(self._bucket, *args, **kwargs)
        with ExitStack() as stack:
            lease = run(manager.__aenter__())
            stack.push(lambda *exception: run(manager.__aexit__(*exception)))
            yield Lease(lease)

    return hold


class Bucket:
    """The keys of one bucket. `Client.bucket` creates it. It is the blocking form of `AsyncBucket`."""

    def __init__(self, bucket: AsyncBucket) -> None:
        self._bucket = bucket

    properties = _blocking(AsyncBucket.properties)
    declare = _blocking(AsyncBucket.declare)
    get = _blocking(AsyncBucket.get)
    put = _blocking(AsyncBucket.put)
    delete = _blocking(AsyncBucket.delete)
    update = _blocking(AsyncBucket.update)
    add = _blocking(AsyncBucket.add)
    patch = _blocking(AsyncBucket.patch)
    patch_minimal = _blocking(AsyncBucket.patch_minimal)
    batch = _blocking(AsyncBucket.batch)
    transact = _blocking(AsyncBucket.transact)
    page = _blocking(AsyncBucket.page)
    delete_prefix = _blocking(AsyncBucket.delete_prefix)
    keys = _blocking_listing(AsyncBucket.keys)
    values = _blocking_listing(AsyncBucket.values)
    scan_keys = _blocking_listing(AsyncBucket.scan_keys)
    scan_values = _blocking_listing(AsyncBucket.scan_values)
    scan_pages = _blocking_listing(AsyncBucket.scan_pages)
    query = _blocking_listing(AsyncBucket.query)
    query_keys = _blocking_listing(AsyncBucket.query_keys)
    query_pages = _blocking_listing(AsyncBucket.query_pages)
    query_page = _blocking(AsyncBucket.query_page)
    count = _blocking(AsyncBucket.count)
    indexes = _blocking(AsyncBucket.indexes)
    wait_for_index = _blocking(AsyncBucket.wait_for_index)
    watch = _blocking_generator(AsyncBucket.watch)
    changes = _blocking_generator(AsyncBucket.changes)
    lock = _blocking_lock(AsyncBucket.lock)


class Listing(Generator[T, None, None]):
    """The results of a listing, a scan or a query. It is the blocking form of `AsyncListing`."""

    def __init__(self, listing: AsyncListing[T]) -> None:
        self._listing = listing
        self._items = _iterate(listing)

    @property
    def partial(self) -> bool:
        """Whether a page so far, even an empty one, was read from too few owners. It is never unset."""
        return self._listing.partial

    def send(self, value: None) -> T:
        return self._items.send(value)

    def throw(self, *exception: Any) -> T:
        return self._items.throw(*exception)


class Lease:
    """A lock that a background thread renews. It is the blocking form of `AsyncLease`."""

    def __init__(self, lease: AsyncLease) -> None:
        self._lease = lease
        self.fence = lease.fence

    @property
    def held(self) -> bool:
        """Whether the holder may still rely on the lease. Once false, it stays false."""
        return self._lease.held

    def wait_lost(self, timeout: float = math.inf) -> bool:
        """Wait for up to `timeout` seconds, and return True as soon as the lease is no longer held."""
        return run(self._lease.wait_lost(timeout))
