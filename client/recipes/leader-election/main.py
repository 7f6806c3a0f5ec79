import os

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])

while True:
    try:
        with db.bucket("locks", conflicts="linearizable").lock("scheduler", ttl=10) as lease:
            while lease.held:
                print("leading with fence", lease.fence)
                lease.wait_lost(timeout=1)
    except starling.LeaseLostError:
        continue  # Campaign again.
