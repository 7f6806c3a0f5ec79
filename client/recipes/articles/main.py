import os
from contextlib import suppress

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
emails = db.bucket("emails", conflicts="linearizable")
articles = db.bucket("articles", conflicts="linearizable")


def sign_up(user: str, email: str) -> None:
    account = starling.Put(user, {"email": email}, bucket="authors", if_absent=True)
    emails.transact([starling.Put(email, user, if_absent=True), account])


def favorite(user: str, slug: str) -> None:
    count = starling.Patch(slug, starling.increment("favorites"), if_match="*")
    mark = starling.Put(f"{user}/{slug}", "", bucket="favorites", if_absent=True)
    with suppress(starling.ConditionFailedError):  # It is a favorite already, or has been deleted.
        articles.transact([count, mark])


def publish(slug: str, author: str, day: int, *tags: str) -> None:
    fields = {"title": slug.title(), "author": author, "created": f"2026-03-{day:02}", "body": "..."}
    edits = [starling.set_field(name, value) for name, value in fields.items()]
    articles.patch(slug, edits + [starling.add_to_set("tags", tag) for tag in tags])


def show(label: str, page: starling.Page) -> None:
    print(label, *(article.json()["title"] for article in page.values))


sign_up("ada", "ada@example.com")
publish("engines", "ada", 1, "math")
publish("compilers", "grace", 2, "code")
publish("looms", "ada", 3, "math", "code")
publish("graphs", "edsger", 4, "math")

if owner := emails.get("ada@example.com"):
    print("by email:", owner.text)

newest = articles.query_page("newest", reverse=True, limit=2, fields=["title"])
show("newest:", newest)
show("older:", articles.query_page("newest", reverse=True, limit=2, cursor=newest.next))

show("by ada:", articles.query_page("by_author", equal=["ada"], reverse=True, limit=20))
show("on code:", articles.query_page("by_tag", equal=["code"], reverse=True, limit=20))

followed = starling.any_of(["grace", "edsger"])
show("feed:", articles.query_page("by_author", equal=[followed], reverse=True, limit=20))

on_code = articles.query_page("by_author", equal=["ada"], where=[("tags", "=", "code")], limit=20)
show("by ada on code:", on_code)

print("on math:", articles.count("by_tag", equal=["math"]).count)

for user in ["ada", "grace", "grace"]:
    favorite(user, "graphs")
if graphs := articles.get("graphs"):
    print("favorites:", graphs.json()["favorites"])
