// This program finds articles by their age, author and tags.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"strings"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.FromEnv())
	defer db.Close()

	users, articles := db.Bucket("users", "map"), db.Bucket("articles", "map")
	publish := func(title, author string, day int, tags ...string) {
		edits := []client.MapOp{
			client.SetField("/title", title),
			client.SetField("/author", author),
			client.SetField("/created", fmt.Sprintf("2026-03-%02d", day)),
			client.SetField("/body", "..."),
		}
		for _, tag := range tags {
			edits = append(edits, client.AddToSet("/tags", tag))
		}
		must(articles.Patch(ctx, strings.ToLower(title), nil, edits...))
	}

	must(users.Patch(ctx, "ada", nil, client.SetField("/email", "ada@example.com")))
	publish("Engines", "ada", 1, "math")
	publish("Compilers", "grace", 2, "code")
	publish("Looms", "ada", 3, "math", "code")
	publish("Graphs", "edsger", 4, "math")

	byEmail := &client.QueryOptions{Equal: []any{"ada@example.com"}, KeysOnly: true}
	for user, err := range users.Query(ctx, "by_email", byEmail) {
		fmt.Println("by email:", must(user, err).Name)
	}

	list := func(index string, o client.QueryOptions) *client.Page {
		o.Reverse, o.Limit, o.Fields = true, 2, []string{"/title"}
		return must(articles.QueryPage(ctx, index, &o))
	}

	newest := list("newest", client.QueryOptions{})
	show("newest:", newest)
	show("older:", list("newest", client.QueryOptions{Cursor: newest.Next}))

	show("by ada:", list("by_author", client.QueryOptions{Equal: []any{"ada"}}))
	show("on code:", list("by_tag", client.QueryOptions{Equal: []any{"code"}}))
	show("feed:", list("by_author", client.QueryOptions{Equal: []any{client.AnyOf("grace", "edsger")}}))

	onCode := []client.Condition{{Field: "/tags", Op: "=", Value: "code"}}
	show("by ada on code:", list("by_author", client.QueryOptions{Equal: []any{"ada"}, Where: onCode}))

	fmt.Println("on math:", must(articles.Count(ctx, "by_tag", &client.QueryOptions{Equal: []any{"math"}})).Count)
}

func show(line string, page *client.Page) {
	for _, key := range page.Keys {
		var article struct{ Title string }
		err := json.Unmarshal(key.Value.Data, &article)
		line += " " + must(article, err).Title
	}
	fmt.Println(line)
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
