import os

import starling

orders = starling.Client(os.environ["STARLING_ENDPOINT"]).bucket("orders", conflicts="lww")
for day, item in enumerate(["tea", "milk", "jam", "rice", "figs"], 1):
    orders.put(f"ada/2026-03-{day:02}T09:00:00Z/o{day}", item)

latest = orders.page("ada/", limit=2, reverse=True)
print("latest:", *(order.text for order in latest.values))

older = orders.page("ada/", limit=2, reverse=True, cursor=latest.next)
print("older:", *(order.text for order in older.values))

newer = orders.page("ada/", limit=2, after=older.values[0].key)
print("newer:", *(order.text for order in reversed(newer.values)))

print("erased", orders.delete_prefix("ada/"), "orders")
