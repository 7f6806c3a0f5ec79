// This program pages through the orders of one user, and then erases them.
package main

import (
	"context"
	"fmt"
	"log"
	"slices"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.FromEnv())
	defer db.Close()

	orders := db.Bucket("orders", "lww")
	for i, item := range []string{"tea", "milk", "jam", "rice", "figs"} {
		key := fmt.Sprintf("ada/2026-03-%02dT09:00:00Z/o%d", i+1, i+1)
		must(orders.Put(ctx, key, []byte(item), nil))
	}

	list := func(o client.KeysOptions) *client.Page {
		o.Prefix, o.Limit, o.Values = "ada/", 2, true
		return must(orders.Page(ctx, &o))
	}

	latest := list(client.KeysOptions{Reverse: true})
	show("latest:", latest)

	older := list(client.KeysOptions{Reverse: true, Cursor: latest.Next})
	show("older:", older)

	newer := list(client.KeysOptions{After: older.Keys[0].Name})
	slices.Reverse(newer.Keys)
	show("newer:", newer)

	fmt.Println("erased", must(orders.DeletePrefix(ctx, "ada/", nil)).Count, "orders")
}

func show(line string, page *client.Page) {
	for _, order := range page.Keys {
		line += " " + string(order.Value.Data)
	}
	fmt.Println(line)
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
