import os

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
user = "42"

db.bucket("carts", conflicts="map").delete(user)
count = db.bucket("users", conflicts="map").delete_prefix(f"{user}/")
print(f"erased the cart and {count} other keys")
