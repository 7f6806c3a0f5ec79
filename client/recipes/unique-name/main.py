import os

import starling
from starling import Delete, Put

db = starling.Client(os.environ["STARLING_ENDPOINT"])
accounts = db.bucket("accounts", conflicts="linearizable")


def set_name(user: str, name: str) -> str:
    account = accounts.get(user)
    if account and account.text == name:
        return f"{user} is already {name}"

    take = Put(name, user, bucket="names", if_absent=True)
    save = Put(user, name, if_match=account.etag if account else None, if_absent=not account)
    release = [Delete(account.text, bucket="names")] if account else []
    try:
        accounts.transact([take, save, *release])
    except starling.ConditionFailedError as error:
        if error.failures[0]["index"] == 0:
            return f"{user} cannot have {name}"
        raise  # Another request has changed the account since the read.
    return f"{user} is now {name}"


print(set_name("user-1", "ada"))
print(set_name("user-2", "ada"))
print(set_name("user-2", "grace"))
print(set_name("user-1", "lovelace"))
print(set_name("user-2", "ada"))
