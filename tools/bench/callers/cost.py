"""Makes the calls of the client-cost benchmark. Arguments: ENDPOINTS REDIS_PORT KEYS."""

import asyncio
import random
import sys
import time

import redis
import redis.asyncio

import starling

ENDPOINTS, PORT, KEYS = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
VALUE = "x" * 200


def calls_of(db, peer):
    sessions, carts = db.bucket("sessions"), db.bucket("carts")
    return {
        "get": sessions.get,
        "put": lambda key: sessions.put(key, VALUE),
        "edit": lambda key: carts.patch(key, starling.increment("milk")),
        "peer-get": peer.get,
        "peer-put": lambda key: peer.set(key, VALUE),
    }


async def repeat(call, until, is_blocking):
    count = 0
    while count == 0 or time.monotonic() < until:
        result = call(f"k{random.randrange(KEYS)}")
        if not is_blocking:
            await result
        count += 1
    return count


async def main():
    blocking = calls_of(starling.Client(ENDPOINTS), redis.Redis(port=PORT))
    concurrent = calls_of(starling.AsyncClient(ENDPOINTS), redis.asyncio.Redis(port=PORT))

    for line in sys.stdin:
        name, callers, seconds = line.split()
        is_blocking = callers == "1"
        call = (blocking if is_blocking else concurrent)[name]

        began, cpu = time.monotonic(), time.process_time()
        turns = [repeat(call, began + float(seconds), is_blocking) for _ in range(int(callers))]
        count = sum(await asyncio.gather(*turns))
        print(count / (time.monotonic() - began), (time.process_time() - cpu) * 1e6 / count)


asyncio.run(main())
