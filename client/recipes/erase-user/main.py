import os

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
user = "42"

db.bucket("carts").delete(user)
count = db.bucket("users").delete_prefix(f"{user}/")
print(f"erased the cart and {count} other keys")
