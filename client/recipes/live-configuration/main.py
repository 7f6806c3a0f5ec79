import os

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
DEFAULTS = {"page_size": 20}

for value in db.bucket("config", conflicts="map").watch("shop"):
    config = DEFAULTS | (value.json() if value else {})
    print("page size", config["page_size"])
