import os

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])

for user in ["user-1", "user-2"]:
    try:
        db.bucket("names", conflicts="linearizable").put("ada", user, if_absent=True)
        print(user, "has the name")
    except starling.ConditionFailedError:
        print(user, "must choose another")
