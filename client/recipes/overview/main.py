import os

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
users = db.bucket("users", conflicts="map")

print("cart", users.patch("ada/cart", starling.increment("milk", 2)).text)
users.patch("ada/photo", [starling.add_to_set("tags", "sea"), starling.add_to_set("tags", "sun")])
print("photo", users.patch("ada/photo", starling.remove_from_set("tags", "sun")).text)
print("profile", users.patch("ada/profile", {"city": "Berlin"}).text)

print("erased", users.delete_prefix("ada/"))

for setting in db.bucket("config", conflicts="map").watch("theme"):
    theme = setting.json() if setting else {}
    print("color", theme.get("color", "gray"))
