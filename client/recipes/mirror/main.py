import os
import shutil
from pathlib import Path
from urllib.parse import quote

import starling

prices = starling.Client(os.environ["STARLING_ENDPOINT"]).bucket("prices", conflicts="lww")
mirror, cursor = Path("mirror"), Path("cursor")


def apply(event: starling.Event) -> None:
    if isinstance(event, starling.SnapshotStart):
        shutil.rmtree(mirror, ignore_errors=True)
        mirror.mkdir()
    elif isinstance(event, starling.Change):
        file = mirror / (quote(event.key, safe="") + ".value")
        if event.value:
            file.write_bytes(event.value.data)
        else:
            file.unlink(missing_ok=True)
    elif isinstance(event, starling.Checkpoint):
        cursor.write_text(event.cursor)


while True:
    try:
        for event in prices.changes(since=cursor.read_text() if cursor.exists() else None):
            apply(event)
    except starling.CursorExpiredError:
        cursor.unlink(missing_ok=True)
