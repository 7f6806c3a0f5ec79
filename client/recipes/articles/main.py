import os

import starling

db = starling.Client(os.environ["STARLING_ENDPOINT"])
users = db.bucket("users", conflicts="map")
articles = db.bucket("articles", conflicts="map")


def publish(slug: str, author: str, day: int, *tags: str) -> None:
    fields = {"title": slug.title(), "author": author, "created": f"2026-03-{day:02}", "body": "..."}
    edits = [starling.set_field(name, value) for name, value in fields.items()]
    articles.patch(slug, edits + [starling.add_to_set("tags", tag) for tag in tags])


def show(label: str, page: starling.Page) -> None:
    print(label, *(article.json()["title"] for article in page.values))


users.patch("ada", {"email": "ada@example.com"})
publish("engines", "ada", 1, "math")
publish("compilers", "grace", 2, "code")
publish("looms", "ada", 3, "math", "code")
publish("graphs", "edsger", 4, "math")

print("by email:", *users.query_keys("by_email", equal=["ada@example.com"]))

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
