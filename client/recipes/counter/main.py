import asyncio
import os

import starling


async def main() -> None:
    async with starling.AsyncClient(os.environ["STARLING_ENDPOINT"]) as db:
        views = db.bucket("views", conflicts="counter")
        for event in ["view-1", "view-2", "view-1"]:
            await views.add("home", 1, idempotency_key=event)
        count = await views.get("home")
        print(count.json() if count else 0, "views")


asyncio.run(main())
