"""Makes the calls of the soak test. Arguments: ENDPOINTS. Environment: STARLING_TOKEN, CA_FILE.

Each line of the input is a libraryCall, and each line of the output is a callResult.
"""

import asyncio
import json
import os
import ssl
import sys

import starling


async def perform(db, call):
    bucket, key = db.bucket(call["bucket"], conflicts=call["mode"]), call["key"]
    if call["op"] == "get":
        value = await bucket.get(key)
        return {"outcome": "ok", "text": value.text} if value else {"outcome": "absent"}

    if call["op"] == "query":
        values = bucket.query(call["index"], equal=[call["text"]])
        return {"outcome": "ok", "documents": [{"key": v.key, "text": v.text} async for v in values]}

    if call["op"] == "add":
        return {"outcome": "ok", "text": str(await bucket.add(key, call["delta"], min=0))}

    if call["op"] == "put":
        await bucket.put(key, call["text"], ttl=call["ttl"] or None)
    elif call["op"] == "increment":
        await bucket.patch(key, starling.increment(call["text"], call["delta"]))
    else:
        await bucket.delete(key)
    return {"outcome": "ok"}


async def respond(db, call):
    try:
        result = await perform(db, call)
    except starling.ConditionFailedError:
        result = {"outcome": "refused"}
    except starling.StarlingError as error:
        outcome = "unknown" if error.maybe_applied else "failed"
        result = {"outcome": outcome, "text": repr(error), "problem": error.problem.get("type")}
    print(json.dumps({"id": call["id"], **result}))


async def main():
    tls = ssl.create_default_context(cafile=os.environ["CA_FILE"])
    async with starling.AsyncClient(sys.argv[1], token=os.environ["STARLING_TOKEN"], tls=tls) as db:
        lines = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)

        async with asyncio.TaskGroup() as calls:
            async for line in lines:
                calls.create_task(respond(db, json.loads(line)))


asyncio.run(main())
