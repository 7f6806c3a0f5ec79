import os

import starling
from starling import increment, remove_field

db = starling.Client(os.environ["STARLING_ENDPOINT"])
carts = db.bucket("carts")
checkout = db.bucket("carts", sloppy=False)

carts.patch("ada", [increment("milk", 2), increment("tea")])
carts.patch("ada", remove_field("tea"))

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
