// This program finds articles by their age, author and tags.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"strings"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.FromEnv())
	defer db.Close()

	emails, articles := db.Bucket("emails", "linearizable"), db.Bucket("articles", "linearizable")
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

	account := []byte(`{"email":"ada@example.com"}`)
	must(emails.Transact(ctx, []client.Op{
		{Kind: client.OpPut, Key: "ada@example.com", Data: []byte("ada"), IfNoneMatch: "*"},
		{Kind: client.OpPut, Bucket: "authors", Key: "ada", Data: account, IfNoneMatch: "*"},
	}, nil))

	publish("Engines", "ada", 1, "math")
	publish("Compilers", "grace", 2, "code")
	publish("Looms", "ada", 3, "math", "code")
	publish("Graphs", "edsger", 4, "math")

	fmt.Printf("by email: %s\n", must(emails.Get(ctx, "ada@example.com", nil)).Data)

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

	for _, user := range []string{"ada", "grace", "grace"} {
		favorite(ctx, articles, user, "graphs")
	}
	var graphs struct{ Favorites int }
	err := json.Unmarshal(must(articles.Get(ctx, "graphs", nil)).Data, &graphs)
	fmt.Println("favorites:", must(graphs, err).Favorites)
}

func favorite(ctx context.Context, articles client.Handle, user, slug string) {
	count := must(client.EncodePatch(client.Increment("/favorites", 1)))
	_, err := articles.Transact(ctx, []client.Op{
		{Kind: client.OpPatch, Key: slug, Data: count, IfMatch: "*"},
		{Kind: client.OpPut, Bucket: "favorites", Key: user + "/" + slug, IfNoneMatch: "*"},
	}, nil)

	// A condition fails if the article is a favorite already, or has been deleted.
	if err != nil && !errors.Is(err, client.ErrConditionFailed) {
		log.Fatal(err)
	}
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
