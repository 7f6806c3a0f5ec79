"""Run these tests with `pytest`. Each gets a node of its own from the fixture `starling_client`."""

import itertools
import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import starling
from shop import Shop, ShopError


@pytest.fixture
def shop(starling_client):
    shop = Shop(starling_client)
    shop.declare_buckets()
    return shop


def at_once(function, arguments):
    with ThreadPoolExecutor(len(arguments)) as pool:
        return list(pool.map(function, arguments))


def sold_to(shop, users):
    return sum((order.items for user in users for order in shop.history(user, 1000)), Counter())


def test_sign_in(shop):
    shop.sign_up("ada", "secret")
    with pytest.raises(ShopError, match="taken"):
        shop.sign_up("ada", "another")
    with pytest.raises(ShopError, match="wrong"):
        shop.sign_in("ada", "another")

    token = shop.sign_in("ada", "secret")
    assert shop.user_of(token) == "ada"

    shop.sign_out(token)
    with pytest.raises(ShopError, match="sign in"):
        shop.user_of(token)


def test_shop_without_its_buckets_writes_nothing(starling_client):
    with pytest.raises(starling.StarlingError, match="conflicts=siblings"):
        Shop(starling_client).sign_up("ada", "secret")
    assert starling_client.bucket("shop-accounts").get("ada") is None


def test_concurrent_and_repeated_checkouts_make_one_order(shop):
    shop.restock("tea", 10)
    shop.add_to_cart("ada", "tea", 2)
    shop.remove_from_cart("ada", shop.add_to_cart("ada", "tea"))

    orders = [*at_once(shop.checkout, ["ada"] * 12), shop.checkout("ada")]
    assert orders == shop.history("ada") * 13
    assert (shop.available("tea"), shop.cart("ada")) == (8, {})


@pytest.mark.parametrize("item, quantity", [("tea", 2**64), ("tea", 1.5), ("t" * 2000, 1)], ids=range(3))
def test_invalid_line_is_refused(shop, item, quantity):
    with pytest.raises(ShopError, match="choose"):
        shop.add_to_cart("ada", item, quantity)


def test_line_that_returns_to_the_cart_is_not_ordered_again(shop):
    shop.restock("tea", 10)
    shop.add_to_cart("ada", "tea")
    order = shop.checkout("ada")

    shop.carts.patch("ada", order.lines)  # A late duplicate of the addition has this effect.
    assert (shop.checkout("ada"), shop.available("tea"), shop.cart("ada")) == (order, 9, {})


def test_last_items_are_sold_once(shop):
    users = [f"user{i}" for i in range(20)]
    shop.restock("milk", 20)
    shop.restock("tea", 15)
    for user in users:
        shop.add_to_cart(user, "milk")
        shop.add_to_cart(user, "tea")

    def buy(user):
        try:
            return shop.checkout(user).number
        except ShopError as error:
            return str(error)

    assert Counter(at_once(buy, users)) == {1: 15, "sold out: tea": 5}
    assert (shop.available("milk"), shop.available("tea")) == (5, 0)  # The other five have taken no milk.


def test_stalled_checkout_takes_nothing(shop, starling_client):
    shop.restock("tea", 5)
    shop.add_to_cart("ada", "tea")
    stalled = Shop(starling_client)

    def place_late(order):
        shop.checkout("ada")
        return Shop._place(stalled, order)

    stalled._place = place_late
    assert (stalled.checkout("ada").number, shop.available("tea")) == (1, 4)


def crash_checkout(shop, user, writes):
    """Run a checkout in a process that dies after so many writes. Return False if it ended before that."""
    if pid := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) != 0

    count = itertools.count(1)

    def dying(write):
        def call(*args, **options):
            write(*args, **options)
            if next(count) == writes:
                os._exit(1)

        return call

    try:
        starling.Bucket.transact = dying(starling.Bucket.transact)
        starling.Bucket.patch_minimal = dying(starling.Bucket.patch_minimal)
        shop.checkout(user)
        os._exit(0)
    finally:
        os._exit(2)  # The cluster was unavailable.


def retrying(function, *arguments):
    deadline = time.monotonic() + 60
    while True:
        try:
            return function(*arguments)
        except starling.StarlingError as error:
            is_temporary = isinstance(error, starling.UnavailableError) or error.maybe_applied
            if not is_temporary or time.monotonic() > deadline:
                raise


def test_checkout_that_crashes_after_any_step_can_be_repeated(request):
    """With SHOP_ENDPOINT, this test uses that cluster instead, whose nodes may be killed meanwhile."""
    db = starling.Client(os.environ.get("SHOP_ENDPOINT") or request.getfixturevalue("starling_endpoint"))
    shop, run = Shop(db), os.urandom(4).hex()
    retrying(shop.declare_buckets)

    items = {f"apple{run}": 2, f"jam{run}": 1, f"tea{run}": 3}
    for item in items:
        retrying(shop.stock.put, item, "100")

    users = []
    for writes in itertools.count(1):
        users.append(user := f"{run}x{writes}")
        lines = {item: {"item": item, "quantity": quantity} for item, quantity in items.items()}
        retrying(shop.strict_carts.patch, user, lines)
        has_crashed = crash_checkout(shop, user, writes)

        order = retrying(shop.checkout, user)
        assert (order.number, order.items) == (1, items)

        cart = retrying(shop.strict_carts.get, user)
        assert not cart or not cart.json()
        if not has_crashed:
            break

    sold = retrying(sold_to, shop, users)
    assert len(users) > 2 and sold[f"tea{run}"] == 3 * len(users)
    assert {item: retrying(shop.available, item) + sold[item] for item in items} == dict.fromkeys(items, 100)
