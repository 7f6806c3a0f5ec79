import os
import secrets
from contextlib import suppress
from datetime import timedelta

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
sessions = db.bucket("sessions", conflicts="linearizable")
IDLE = timedelta(minutes=30)


def visit(session_id: str) -> str:
    if session := sessions.get(session_id):
        with suppress(starling.ConditionFailedError):  # Another request has renewed or ended the session.
            sessions.put(session_id, session.text, ttl=IDLE, if_match=session.etag)
        return f"signed in as {session.text}"
    return "signed out"


session_id = secrets.token_urlsafe()
sessions.put(session_id, "ada", ttl=IDLE)
print(visit(session_id))
sessions.delete(session_id)
print(visit(session_id))
