import { addToSet, anyOf, Client, type Page, setField } from "starling-client";

const db = new Client(process.env.STARLING_ENDPOINT!);
const users = db.bucket("users", { conflicts: "map" });
const articles = db.bucket("articles", { conflicts: "map" });

async function publish(slug: string, author: string, day: number, ...tags: string[]) {
  const title = slug[0].toUpperCase() + slug.slice(1);
  const fields = { title, author, created: `2026-03-0${day}`, body: "..." };
  const edits = Object.entries(fields).map(([name, value]) => setField(name, value));
  await articles.patch(slug, [...edits, ...tags.map((tag) => addToSet("tags", tag))]);
}

function show(label: string, page: Page) {
  console.log(label, ...page.values.map((article) => article.json<{ title: string }>().title));
}

await users.patch("ada", { email: "ada@example.com" });
await publish("engines", "ada", 1, "math");
await publish("compilers", "grace", 2, "code");
await publish("looms", "ada", 3, "math", "code");
await publish("graphs", "edsger", 4, "math");

for await (const user of users.queryKeys("by_email", { equal: ["ada@example.com"] })) {
  console.log("by email:", user);
}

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
