import os

import starling
from starling import increment, remove_field

db = starling.Client(os.environ["STARLING_ENDPOINT"])
carts = db.bucket("carts", conflicts="map")
checkout = db.bucket("carts", conflicts="map", sloppy=False)

carts.patch("ada", [increment("milk", 2), increment("tea")])
carts.patch("ada", remove_field("tea"))

# The lock makes a second checkout wait, and then find that these items have left the cart.
with db.bucket("locks", conflicts="linearizable").lock("checkout/ada"):
    order = checkout.get("ada")
    if order is None:
        raise SystemExit("the cart is empty")
    print("ordered", order.text)

    # Another device adds milk while the order is being placed.
    carts.patch("ada", increment("milk"))

    try:
        checkout.delete("ada", context=order.context)
    except starling.StarlingError as error:
        if error.status != 412 or error.maybe_applied:
            raise
        checkout.patch("ada", [increment(item, -count) for item, count in order.json().items()])

left = carts.get("ada")
print("left", left.text if left else "{}")
