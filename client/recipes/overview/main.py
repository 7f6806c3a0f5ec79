import os

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
users = db.bucket("users")

cart = users.patch("ada/cart", starling.increment("milk", 2))
users.patch("ada/photo", [starling.add_to_set("tags", "sea"), starling.add_to_set("tags", "sun")])
photo = users.patch("ada/photo", starling.remove_from_set("tags", "sun"))
profile = users.patch("ada/profile", {"city": "Berlin"})
print(cart.text, photo.text, profile.text)

print("erased", users.delete_prefix("ada/"))

for setting in db.bucket("config").watch("theme"):
    if setting:
        print(setting.text)
