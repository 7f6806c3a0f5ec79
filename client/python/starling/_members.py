"""The background requests that keep a client's list of endpoints current.

Calls trigger them, so an idle client has no background work, and no call waits for them. Each has a time at
which it is due. Unlike a flag, that time also expires if a fork or the end of an event loop loses the work.
"""

from __future__ import annotations

import json
import logging
import random
import re
from collections.abc import Coroutine, Mapping
from contextlib import suppress
from typing import Any

from ._attempt import CLUSTER_HEADER, NO_QUORUM_HEADER, Attempt, Request
from ._clock import time
from ._cluster import Cluster
from ._endpoint import PROBE_INTERVAL, Endpoint
from ._ring import Ring

log = logging.getLogger("starling")

# All times are in seconds.
FIRST_REFRESH = 1  # A short-lived client would gain nothing from the members.
REFRESH_INTERVAL = 5
REFRESH_TRIES = 3
MAX_CONFIRM_DELAY = 60
MAX_CONFIRMING = 32  # One refresh tests at most this many addresses.


def maintain(cluster: Cluster) -> None:
    """Start the probes of avoided endpoints and the refresh of the members, if they are due."""
    now = time.monotonic()
    if len(cluster.endpoints) > 1:
        for endpoint in cluster.endpoints:
            if (endpoint.lacks_quorum or (endpoint.slow and cluster.hedging)) and now >= endpoint.probe_at:
                start_probe(cluster, endpoint)

    if cluster.refresh_at is None:
        cluster.refresh_at = now + FIRST_REFRESH
    elif cluster.discovery and now >= cluster.refresh_at:
        cluster.refresh_at = now + REFRESH_INTERVAL + REFRESH_TRIES * cluster.attempt_timeout
        with suppress(Exception):  # The call reports the failure of a token function.
            _spawn(cluster, _refresh(cluster, cluster.authorization()))


def start_probe(cluster: Cluster, endpoint: Endpoint) -> None:
    endpoint.probed_at = time.monotonic()
    endpoint.probe_at = endpoint.probed_at + cluster.attempt_timeout + PROBE_INTERVAL
    _spawn(cluster, _probe(cluster, endpoint))


def query_policy(cluster: Cluster, endpoint: Endpoint, bucket: str, write_headers: Mapping[str, str]) -> None:
    """Start to learn the hedge policy of a bucket, from the refusal of an empty batch whose window has ended.

    Unlike a request for the bucket's properties, that works for every user who may write.
    """
    headers = {name: value for name, value in write_headers.items() if name in ("authorization", CLUSTER_HEADER)}
    headers.update({"content-type": "application/json", "starling-attempt": "sent=1, window=1"})

    request = Request("POST", bucket + "/batch", {}, body=b'{"operations":[]}', bucket=bucket, probe=True)
    limit = cluster.attempt_timeout
    attempt = Attempt(cluster, endpoint, request, headers, limit, time.monotonic() + limit, limit, hedge=True)
    _spawn(cluster, attempt.run())


def _spawn(cluster: Cluster, work: Coroutine[Any, Any, None]) -> None:
    with suppress(RuntimeError):  # No thread can start while the interpreter exits.
        cluster.io.spawn(work)


async def _get(cluster: Cluster, endpoint: Endpoint, path: str, headers: dict[str, str]) -> Attempt:
    request, limit = Request("GET", path, {}, probe=True), cluster.attempt_timeout
    delay = max(cluster.hedge_delay(write=False), cluster.hedge_delay(write=True))

    # The ring's response may come from another site, and then moves the client. A probe's must not.
    attempt = Attempt(
        cluster, endpoint, request, headers, limit, time.monotonic() + limit, delay, hedge=path != "/v1/ring"
    )
    await attempt.run()
    return attempt


async def _probe(cluster: Cluster, endpoint: Endpoint) -> None:
    attempt = await _get(cluster, endpoint, "/readyz", {})

    endpoint.probe_at = time.monotonic() + PROBE_INTERVAL
    if not attempt.response or attempt.response.status >= 500:  # A proxy may not forward this path.
        return
    if not endpoint.slow:  # The response has shown whether the node still lacks a quorum.
        return
    if attempt.took <= attempt.window:
        endpoint.slow, endpoint.recovered_at = False, time.monotonic()
    else:  # If the whole network has become slow, avoided endpoints provide no other samples.
        cluster.reads.record(endpoint, attempt.took)
        cluster.writes.record(endpoint, attempt.took)


async def _refresh(cluster: Cluster, authorization: dict[str, str]) -> None:
    """Fetch the members, and test the addresses at which none of them has responded yet."""
    # A configured endpoint comes first, because it is there that an operator moves the client to another site.
    sources = sorted(random.sample(cluster.endpoints, len(cluster.endpoints)), key=cluster.rank)
    first = min(sources, key=lambda endpoint: (time.monotonic() < endpoint.suspended_until, endpoint.is_discovered))
    for source in [first, *(endpoint for endpoint in sources if endpoint is not first)][:REFRESH_TRIES]:
        if await _fetch_members(cluster, source, authorization):
            break

    now = time.monotonic()
    cluster.refresh_at = now + REFRESH_INTERVAL

    due = [e for e in cluster.members if e.is_discovered and not e.is_confirmed and now >= e.confirm_at]
    for endpoint in sorted(due, key=lambda e: e.zone != cluster.zone)[:MAX_CONFIRMING]:
        endpoint.confirm_at = now + min(2**endpoint.confirmations, MAX_CONFIRM_DELAY)
        endpoint.confirmations = min(endpoint.confirmations + 1, 10)
        _spawn(cluster, _confirm(cluster, endpoint))


async def _fetch_members(cluster: Cluster, source: Endpoint, authorization: dict[str, str]) -> bool:
    known = {"if-none-match": cluster.ring_etag} if cluster.ring_etag else {}
    response = (await _get(cluster, source, "/v1/ring", {**authorization, **known})).response
    if not response or response.headers.get(CLUSTER_HEADER) != cluster.id:
        return False
    if response.status != 200:
        return response.status == 304

    # During a split, each side reports the other as down. Neither dropping nor adding such a member is safe,
    # because both move keys to the other side. A node without a quorum has no writes that the client could lose.
    is_cut_off = NO_QUORUM_HEADER in response.headers
    in_use = {endpoint.url for endpoint in cluster.endpoints}
    scheme = "https://" if source.address.is_secure else "http://"
    try:
        document = json.loads(response.body)
        members = [m for m in document["members"] if m["state"] != "removed"]
        valid = [m for m in members if re.fullmatch(r"([\w.-]+|\[[\w:.]+\]):\d+", m["http"])]
        usable = [m for m in valid if m["alive"] or is_cut_off or scheme + m["http"] in in_use]

        # The ETag does not cover liveness, so it would hide the return of an omitted member.
        etag = response.headers.get("etag", "") if len(usable) == len(valid) else ""
        cluster.set_members({scheme + m["http"]: m["zone"] for m in usable}, etag, Ring(document, scheme))
        _warn_of_unknown_zone(cluster, {m["zone"] for m in valid})
    except (ValueError, LookupError, TypeError):
        return False
    return True


def _warn_of_unknown_zone(cluster: Cluster, zones: set[str]) -> None:
    if cluster.zone and cluster.zone not in zones and not cluster.has_warned_of_zone:
        cluster.has_warned_of_zone = True
        message = "no member is in the client's zone %r, so calls go to all zones; the members' zones are %s"
        log.warning(message, cluster.zone, sorted(zones))


async def _confirm(cluster: Cluster, endpoint: Endpoint) -> None:
    """From where the client runs, a member's address may lead nowhere, or to another cluster."""
    response = (await _get(cluster, endpoint, "/readyz", {})).response
    if response and response.status == 200 and response.headers.get(CLUSTER_HEADER) == cluster.id:
        endpoint.confirmations, endpoint.slow = 0, False
        cluster.set_confirmed(endpoint, True)
