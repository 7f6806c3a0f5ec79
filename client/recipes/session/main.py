import os
import secrets
from datetime import timedelta

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
sessions = db.bucket("sessions", conflicts="linearizable")
IDLE = timedelta(minutes=30)


def visit(session_id: str, page: str) -> str:
    try:
        session = sessions.patch(session_id, {"page": page}, ttl=IDLE, if_match="*")
    except starling.ConditionFailedError:
        return "signed out"
    return f"signed in as {session.json()['user']}"


session_id = secrets.token_urlsafe()
sessions.put(session_id, {"user": "ada"}, ttl=IDLE)
print(visit(session_id, "/cart"))
sessions.delete(session_id)
print(visit(session_id, "/cart"))
