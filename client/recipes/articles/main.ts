import { addToSet, anyOf, Client, ConditionFailedError, increment, type Page, setField } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const emails = db.bucket("emails", { conflicts: "linearizable" });
const articles = db.bucket("articles", { conflicts: "linearizable" });

async function signUp(user: string, email: string) {
  await emails.transact([
    { op: "put", key: email, value: user, ifAbsent: true },
    { op: "put", bucket: "authors", key: user, value: { email }, ifAbsent: true },
  ]);
}

async function favorite(user: string, slug: string) {
  try {
    await articles.transact([
      { op: "patch", key: slug, edits: [increment("favorites")], ifMatch: "*" },
      { op: "put", bucket: "favorites", key: `${user}/${slug}`, value: "", ifAbsent: true },
    ]);
  } catch (error) {
    // The article is a favorite already, or has been deleted.
    if (!(error instanceof ConditionFailedError)) throw error;
  }
}

async function publish(slug: string, author: string, day: number, ...tags: string[]) {
  const title = slug[0].toUpperCase() + slug.slice(1);
  const fields = { title, author, created: `2026-03-0${day}`, body: "..." };
  const edits = Object.entries(fields).map(([name, value]) => setField(name, value));
  await articles.patch(slug, [...edits, ...tags.map((tag) => addToSet("tags", tag))]);
}

function show(label: string, page: Page) {
  console.log(label, ...page.values.map((article) => article.json<{ title: string }>().title));
}

await signUp("ada", "ada@example.com");
await publish("engines", "ada", 1, "math");
await publish("compilers", "grace", 2, "code");
await publish("looms", "ada", 3, "math", "code");
await publish("graphs", "edsger", 4, "math");

console.log("by email:", (await emails.get("ada@example.com"))?.text());

const list = { reverse: true, limit: 2, fields: ["title"] };
const newest = await articles.queryPage("newest", list);
show("newest:", newest);
show("older:", await articles.queryPage("newest", { ...list, cursor: newest.next }));

show("by ada:", await articles.queryPage("by_author", { ...list, equal: ["ada"] }));
show("on code:", await articles.queryPage("by_tag", { ...list, equal: ["code"] }));

const followed = anyOf(["grace", "edsger"]);
show("feed:", await articles.queryPage("by_author", { ...list, equal: [followed] }));

show(
  "by ada on code:",
  await articles.queryPage("by_author", { ...list, equal: ["ada"], where: [["tags", "=", "code"]] }),
);

console.log("on math:", (await articles.count("by_tag", { equal: ["math"] })).count);

for (const user of ["ada", "grace", "grace"]) await favorite(user, "graphs");
console.log("favorites:", (await articles.get("graphs"))?.json<{ favorites: number }>().favorites);
