"""A client for the Starling key-value store.

    with starling.Client("127.0.0.1:4710") as db:
        cart = db.bucket("carts").patch("ada", [starling.increment(["items", "milk"], 2)])

`AsyncClient` has the same methods for asyncio. Both clients guarantee the following:

1. All attempts of a write carry the same idempotency key, so the write is applied once.
2. `StarlingError.maybe_applied` is false only if no attempt can have been applied.
3. Siblings are merged by the bucket's resolver, or raise `SiblingsError`.
4. Keys reach the server byte for byte.
"""

from ._bucket import AsyncBucket
from ._client import AsyncClient, Bucket, Client, Lease, Listing
from ._cluster import Stats
from ._errors import (
    AccessError,
    BatchError,
    ClosedError,
    ConditionFailedError,
    CursorExpiredError,
    LeaseLostError,
    LockedError,
    QuotaExceededError,
    StarlingError,
    UnavailableError,
)
from ._feed import Change, Checkpoint, Event, SnapshotEnd, SnapshotStart
from ._lease import AsyncLease
from ._operations import (
    Add,
    Check,
    Delete,
    Edit,
    Get,
    Operation,
    Patch,
    Put,
    add_to_set,
    increment,
    remove_field,
    remove_from_set,
    require,
    require_absent,
    require_that,
    set_field,
)
from ._paging import AsyncListing
from ._query import AnyOf, Condition, Count, IndexStatus, any_of
from ._scalars import NULL, Scalar
from ._transaction import TransactionResults
from ._values import NO_CONTEXT, Data, Page, Resolver, ScanPage, SiblingsError, Value, Written, latest

__all__ = [
    "NO_CONTEXT",
    "NULL",
    "AccessError",
    "Add",
    "AnyOf",
    "AsyncBucket",
    "AsyncClient",
    "AsyncLease",
    "AsyncListing",
    "BatchError",
    "Bucket",
    "Change",
    "Check",
    "Checkpoint",
    "Client",
    "ClosedError",
    "Condition",
    "ConditionFailedError",
    "Count",
    "CursorExpiredError",
    "Data",
    "Delete",
    "Edit",
    "Event",
    "Get",
    "IndexStatus",
    "Lease",
    "LeaseLostError",
    "Listing",
    "LockedError",
    "Operation",
    "Page",
    "Patch",
    "Put",
    "QuotaExceededError",
    "Resolver",
    "Scalar",
    "ScanPage",
    "SiblingsError",
    "SnapshotEnd",
    "SnapshotStart",
    "StarlingError",
    "Stats",
    "TransactionResults",
    "UnavailableError",
    "Value",
    "Written",
    "add_to_set",
    "any_of",
    "increment",
    "latest",
    "remove_field",
    "remove_from_set",
    "require",
    "require_absent",
    "require_that",
    "set_field",
]
