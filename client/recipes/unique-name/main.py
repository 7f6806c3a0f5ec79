import os

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
accounts = db.bucket("accounts", conflicts="linearizable")
names = db.bucket("names", conflicts="linearizable")


def claim(user: str, name: str) -> bool:
    """Points the name to the user, unless another account has the name."""
    old = names.get(name)
    if old and old.text != user and (holder := accounts.get(old.text)):
        if holder.text == name:
            return False
        # A new ETag stops the holder if it is still about to take the name.
        accounts.put(old.text, holder.text, if_match=holder.etag)

    names.put(name, user, if_match=old.etag if old else None, if_absent=not old)
    return True


def set_name(user: str, name: str) -> str:
    while account := accounts.get(user):
        try:
            if not claim(user, name):
                return f"{user} cannot have {name}"
            accounts.put(user, name, if_match=account.etag)
            return f"{user} is now {name}"
        except starling.ConditionFailedError:
            continue
    raise LookupError(f"{user} has no account")


for user in ["user-1", "user-2", "user-3"]:
    accounts.put(user, "")

print(set_name("user-1", "ada"))
print(set_name("user-2", "ada"))

claim("user-2", "grace")  # The server of user-2 crashes after this step.
print(set_name("user-3", "grace"))

print(set_name("user-1", "lovelace"))
print(set_name("user-2", "ada"))
