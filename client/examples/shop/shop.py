"""A small shop: sign-in, carts, stock, checkout and order history.

Starling has no transactions over several keys. A checkout is therefore a series of steps, each of which
changes one key and is safe to repeat. Its progress is stored, so any process can finish it.
docs/recipes/shop.md explains the design.

Only the cart works without a majority of a key's owners. Everything else raises starling.UnavailableError
then, and can be called again later. Only add_to_cart and restock would count twice if they were repeated
after an error with `maybe_applied`.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
from collections import Counter
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import timedelta
from typing import Any

import starling
from starling import ConditionFailedError, increment, remove_field, require, require_absent, set_field

SESSION_LIFETIME = timedelta(days=7)
MAX_QUANTITY = 1000


class ShopError(Exception):
    """The shop has refused a request. The message is for the customer."""


@dataclass(frozen=True)
class Order:
    """One attempt of a user to buy the contents of a cart."""

    user: str
    number: int  # It counts the user's orders from 1.
    lines: dict[str, dict[str, Any]]  # The lines of the cart, by their IDs.
    outcome: str = ""  # It is set once, to "placed" or "sold out".
    is_finished: bool = False

    @property
    def id(self) -> str:
        return f"{self.user}/{self.number:08}"  # The zeros make IDs sort by number.

    @property
    def items(self) -> Counter[str]:
        return count_items(self.lines)


def count_items(lines: dict[str, dict[str, Any]]) -> Counter[str]:
    items: Counter[str] = Counter()
    for line in lines.values():
        items[line["item"]] += line["quantity"]
    return items


def hash_password(password: str, salt: str) -> str:
    return hashlib.scrypt(password.encode(), salt=salt.encode(), n=2**14, r=8, p=1).hex()


class Shop:
    """The shop's operations. Any number of threads and processes can use the same cluster."""

    def __init__(self, db: starling.Client) -> None:
        # Each handle names its mode, so the shop fails instead of overselling if a bucket is missing.
        self.accounts = db.bucket("shop-accounts", conflicts="linearizable")
        self.sessions = db.bucket("shop-sessions", conflicts="linearizable")
        self.carts = db.bucket("shop-carts", conflicts="map")
        self.strict_carts = db.bucket("shop-carts", conflicts="map", sloppy=False)
        self.stock = db.bucket("shop-stock", conflicts="linearizable")
        self.checkouts = db.bucket("shop-checkouts", conflicts="linearizable")
        self.orders = db.bucket("shop-orders", conflicts="lww", sloppy=False)

    def declare_buckets(self) -> None:
        """Prepare a new cluster. It needs all nodes the first time, and is safe to repeat."""
        for bucket in self.accounts, self.sessions, self.stock, self.checkouts:
            bucket.declare()
        self.carts.declare(ttl="30d")
        self.orders.declare(partition_delimiter="/")

    # Accounts and sessions

    def sign_up(self, user: str, password: str) -> None:
        if not re.fullmatch(r"[a-z0-9]{1,32}", user):
            raise ShopError("a name must have 1 to 32 lower-case letters and digits")

        salt = secrets.token_hex(16)
        try:
            self.accounts.put(user, {"salt": salt, "hash": hash_password(password, salt)}, if_absent=True)
        except ConditionFailedError:
            raise ShopError(f"the name {user} is taken") from None

    def sign_in(self, user: str, password: str) -> str:
        """Return the token of a new session."""
        stored = self.accounts.get(user) if user else None
        account = stored.json() if stored else {"salt": "", "hash": ""}
        if not secrets.compare_digest(hash_password(password, account["salt"]), account["hash"]):
            raise ShopError("the name or the password is wrong")

        token = secrets.token_urlsafe()
        self.sessions.put(token, user, ttl=SESSION_LIFETIME)
        return token

    def user_of(self, token: str) -> str:
        if not token or not (session := self.sessions.get(token)):
            raise ShopError("please sign in")
        return session.text

    def sign_out(self, token: str) -> None:
        self.sessions.delete(token)

    # Carts. Each addition is a line with an ID of its own. Unlike a subtraction, the removal of a line can be
    # repeated, and cannot affect what was added later.

    def add_to_cart(self, user: str, item: str, quantity: int = 1) -> str:
        """Return the ID of the new line."""
        # If Starling rejected the line during a checkout, that order would hold its other items forever.
        if not re.fullmatch(r"[\w -]{1,64}", item) or type(quantity) is not int or not 1 <= quantity <= MAX_QUANTITY:
            raise ShopError(f"choose an item, and a quantity from 1 to {MAX_QUANTITY}")

        line = secrets.token_hex(8)
        self.carts.patch_minimal(user, set_field(line, {"item": item, "quantity": quantity}))
        return line

    def remove_from_cart(self, user: str, line: str) -> None:
        self.carts.patch_minimal(user, remove_field(line))

    def cart(self, user: str) -> Counter[str]:
        stored = self.carts.get(user)
        return count_items(stored.json() if stored else {})

    # Stock. The key of an item holds the number that is `left`, and in `orders` a marker with the quantity
    # that each order has taken. One patch changes both, so the marker shows whether a step has happened.

    def restock(self, item: str, quantity: int) -> None:
        self.stock.patch_minimal(item, [increment("left", quantity), increment("generation", 0)])

    def available(self, item: str) -> int:
        return int(self._stock_of(item).get("left", 0))

    def prune_markers(self, item: str) -> None:
        """Remove the markers of finished orders. Run it regularly, because a key holds about 30,000.

        A stalled process may still be about to take stock for such an order. The new generation stops it.
        """
        finished = [id for id in self._stock_of(item).get("orders", {}) if self._is_finished(id)]
        for start in range(0, len(finished), 500):
            removals = [remove_field(["orders", id]) for id in finished[start : start + 500]]
            self.stock.patch_minimal(item, [*removals, increment("generation")])

    def _stock_of(self, item: str) -> dict[str, Any]:
        stored = self.stock.get(item)
        return stored.json() if stored else {}

    def _is_finished(self, order_id: str) -> bool:
        latest, _ = self._latest_order(order_id.partition("/")[0])
        return latest is not None and (order_id < latest.id or latest.is_finished)

    # Checkout. The key of a user in `checkouts` holds the latest order. The next order can replace it only
    # once it is finished, and by then its lines have left the cart.

    def checkout(self, user: str) -> Order:
        """Order the cart, and return the finished order. Its outcome is "placed" or "sold out".

        If an order is unfinished, because another call is running or has crashed, this call finishes that
        order instead. If the cart is empty, it returns the latest order, as after a double click.
        """
        order = self._begin(user)
        while True:
            latest, etag = self._latest_order(user)
            if not latest or latest.number != order.number:
                return self._read_order(order.id)
            if latest.is_finished:
                return latest

            # If a condition fails, another call has made progress, and the loop continues from there.
            with suppress(ConditionFailedError):
                advanced = self._finish(latest) if latest.outcome else self._decide(latest)
                self.checkouts.put(user, asdict(advanced), if_match=etag)

    def history(self, user: str, limit: int = 10) -> list[Order]:
        """Return the latest orders, the newest first."""
        return [Order(**stored.json()) for stored in self.orders.values(f"{user}/", reverse=True, limit=limit)]

    def _latest_order(self, user: str) -> tuple[Order | None, str | None]:
        stored = self.checkouts.get(user)
        return (Order(**stored.json()), stored.etag) if stored else (None, None)

    def _read_order(self, order_id: str) -> Order:
        stored = self.orders.get(order_id)
        assert stored, "an order is in the history before it is finished"
        return Order(**stored.json())

    def _begin(self, user: str) -> Order:
        """Return the order that this call works on. Of several concurrent calls, only one creates it."""
        while True:
            latest, etag = self._latest_order(user)
            if latest and not latest.is_finished:
                return latest

            cart = self.strict_carts.get(user)
            if self._latest_order(user)[1] != etag:  # Another call may have ordered the cart meanwhile.
                continue
            if not cart or not cart.json():
                if not latest:
                    raise ShopError("the cart is empty")
                return latest

            # A line can outlive its removal if the write that added it was still running or being retried.
            if latest and latest.outcome == "placed" and cart.json().keys() & latest.lines.keys():
                self._remove_lines(latest)
                continue

            order = Order(user, latest.number + 1 if latest else 1, cart.json())
            with suppress(ConditionFailedError):
                self.checkouts.put(user, asdict(order), if_match=etag, if_absent=not latest)
                return order

    def _decide(self, order: Order) -> Order:
        """Take the stock of each item, and return the order with its outcome."""
        generations = {item: self._stock_of(item).get("generation") for item in order.items}
        if None in generations.values():  # The shop has never had that item.
            return replace(order, outcome="sold out")

        # The order is unfinished after the generations were read, so its markers have not been pruned.
        if self._latest_order(order.user)[0] != order:
            raise ConditionFailedError("another call has decided the order")

        has_all = all(self._take(order, item, generations[item]) for item in sorted(order.items))
        return replace(order, outcome="placed" if has_all else "sold out")

    def _take(self, order: Order, item: str, generation: int) -> bool:
        """Take an item's stock for the order, unless that has happened. Return False if too little is left."""
        marker, quantity = ["orders", order.id], order.items[item]
        conditions = [require_absent(marker), require("generation", generation)]
        try:
            self.stock.patch_minimal(
                item, [*conditions, increment("left", -quantity, min=0), set_field(marker, quantity)]
            )
        except ConditionFailedError as error:
            failed = error.problem.get("condition", {}).get("kind")
            if failed not in ("test-absent", "min"):
                raise
            return bool(failed == "test-absent")
        return True

    def _finish(self, order: Order) -> Order:
        """Carry out the order's outcome, and return the finished order."""
        if order.outcome == "placed":
            self._remove_lines(order)
        else:
            for item in order.items:
                self._release(order, item)

        finished = replace(order, is_finished=True)
        self.orders.put(order.id, asdict(finished))
        return finished

    def _remove_lines(self, order: Order) -> None:
        self.strict_carts.patch_minimal(order.user, {line: None for line in order.lines})

    def _release(self, order: Order, item: str) -> None:
        """Return an item's stock. The marker stays, with the quantity 0, so that a slow call cannot take it."""
        marker, taken = ["orders", order.id], self._stock_of(item).get("orders", {}).get(order.id)
        unchanged = require_absent(marker) if taken is None else require(marker, taken)
        self.stock.patch_minimal(item, [unchanged, increment("left", taken or 0), set_field(marker, 0)])


def main() -> None:
    with starling.Client(os.environ["STARLING_ENDPOINT"]) as db:
        shop, user = Shop(db), "ada" + secrets.token_hex(3)
        shop.declare_buckets()
        shop.restock("tea", 2)

        shop.sign_up(user, "correct horse")
        token = shop.sign_in(user, "correct horse")
        shop.add_to_cart(shop.user_of(token), "tea", 2)

        for _ in range(2):  # The customer clicks twice.
            order = shop.checkout(shop.user_of(token))
            print("order", order.number, order.outcome, dict(order.items))
        print(len(shop.history(user)), "order in the history, and", shop.available("tea"), "tea left")


if __name__ == "__main__":
    main()
