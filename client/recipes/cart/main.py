import os

import starling
from starling import increment, remove_field

db = starling.Client(os.environ["STARLING_ENDPOINT"])
carts = db.bucket("carts")

carts.patch("ada", [increment("milk", 2), increment("tea")])
order = carts.patch("ada", remove_field("tea"))
print("ordered", order.text)

# Another device adds milk while the order is being placed.
carts.patch("ada", increment("milk"))

left = carts.patch("ada", [increment(item, -count) for item, count in order.json().items()])
print("left", left.text)
