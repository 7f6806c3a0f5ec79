"""A small shop: sign-in, carts, stock, checkout and order history.

A checkout is one transaction, which takes the stock and records the order. docs/recipes/shop.md explains it.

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
from dataclasses import asdict, dataclass
from datetime import timedelta
from typing import Any

import starling
from starling import Add, ConditionFailedError, Put, remove_field, set_field

SESSION_LIFETIME = timedelta(days=7)
MAX_QUANTITY = 1000
MAX_ITEMS = 99  # A transaction has up to 100 operations, and one of them records the order.


class ShopError(Exception):
    """The shop has refused a request. The message is for the customer."""


@dataclass(frozen=True)
class Order:
    """The contents of a cart that a user has bought."""

    user: str
    number: int  # It counts the user's orders from 1.
    lines: dict[str, dict[str, Any]]  # The lines of the cart, by their IDs.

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
        self.orders = db.bucket("shop-orders", conflicts="linearizable")

    def declare_buckets(self) -> None:
        """Prepare a new cluster. It needs all nodes the first time, and is safe to repeat."""
        for bucket in self.accounts, self.sessions, self.stock:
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

    # Stock and orders

    def restock(self, item: str, quantity: int) -> None:
        self.stock.add(item, quantity)

    def available(self, item: str) -> int:
        stored = self.stock.get(item)
        return int(stored.text) if stored else 0

    def history(self, user: str, limit: int = 10) -> list[Order]:
        """Return the latest orders, the newest first."""
        return [Order(**stored.json()) for stored in self.orders.values(f"{user}/", reverse=True, limit=limit)]

    def checkout(self, user: str) -> Order:
        """Order the cart. If it is empty, as after a double click, return the latest order."""
        latest = self.history(user, 1)
        cart = self.strict_carts.get(user)
        lines = cart.json() if cart else {}

        # The cart is not a part of the transaction, so it can still have the lines of the latest order.
        if latest and lines.keys() & latest[0].lines.keys():
            self._remove_lines(latest[0])
            lines = {id: line for id, line in lines.items() if id not in latest[0].lines}

        if lines:
            order = Order(user, latest[0].number + 1 if latest else 1, lines)
            if self._place(order):
                self._remove_lines(order)
                return order

        if not (latest := self.history(user, 1)):  # Another call may have placed an order just now.
            raise ShopError("the cart is empty")
        return latest[0]

    def _place(self, order: Order) -> bool:
        """Take the stock and record the order, or do neither. Return False if its number is taken."""
        items = list(order.items)
        if len(items) > MAX_ITEMS:
            raise ShopError(f"an order can have at most {MAX_ITEMS} different items")

        takes = [Add(item, -order.items[item], min=0) for item in items]
        try:
            self.stock.transact([*takes, Put(order.id, asdict(order), bucket="shop-orders", if_absent=True)])
        except ConditionFailedError as error:
            failed = [failure["index"] for failure in error.failures]
            if len(items) in failed:
                return False
            raise ShopError("sold out: " + ", ".join(items[i] for i in failed)) from None
        return True

    def _remove_lines(self, order: Order) -> None:
        self.strict_carts.patch_minimal(order.user, {line: None for line in order.lines})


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
            print("order", order.number, dict(order.items))
        print(len(shop.history(user)), "order in the history, and", shop.available("tea"), "tea left")


if __name__ == "__main__":
    main()
