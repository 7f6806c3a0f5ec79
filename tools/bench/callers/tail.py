"""Makes the calls of the tail-latency benchmark. Arguments: python|asyncio ENDPOINTS RATE CALLS KEYS BURST."""

import asyncio
import json
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import starling

ENDPOINTS = sys.argv[2].split(",")
RATE, CALLS, KEYS, BURST = map(int, sys.argv[3:])
samples = []


def call(db, name):
    key = f"k{random.randrange(KEYS)}"
    if name == "put":
        return db.bucket("plain").put(key, b"x" * 1024)
    if name == "get":
        return db.bucket("plain").get(key)
    return db.bucket("carts").patch(key, [starling.increment(["milk"], 1)])


def schedule():
    print("{}")
    start = time.monotonic()
    return [(("put", "get", "edit")[i % 3], start + (i - i % BURST) / RATE) for i in range(CALLS)]


@contextmanager
def measure(name, due):
    error = ""
    try:
        yield
    except Exception as failure:
        error = repr(failure)
    samples.append({"call": name, "seconds": time.monotonic() - due, "error": error})


def run_blocking():
    def run(name, due):
        with measure(name, due):
            call(db, name)

    with starling.Client(ENDPOINTS) as db, ThreadPoolExecutor(500) as pool:
        call(db, "get")  # The first call imports modules.
        for name, due in schedule():
            time.sleep(max(0, due - time.monotonic()))
            pool.submit(run, name, due)
    return db


async def run_asyncio():
    async def run(name, due):
        with measure(name, due):
            await call(db, name)

    async with starling.AsyncClient(ENDPOINTS) as db:
        await call(db, "get")
        tasks = []
        for name, due in schedule():
            if due > time.monotonic():
                await asyncio.sleep(due - time.monotonic())
            tasks.append(asyncio.create_task(run(name, due)))
        await asyncio.gather(*tasks)
    return db


client = asyncio.run(run_asyncio()) if sys.argv[1] == "asyncio" else run_blocking()
print(json.dumps({"samples": samples, "hedges": client.stats().hedges}))
