// This program fills a shopping cart and checks it out.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.FromEnv())
	defer db.Close()

	must(db.Patch(ctx, "carts", "ada", client.Increment("/milk", 2), client.Increment("/tea", 1)))
	order := must(db.Patch(ctx, "carts", "ada", client.RemoveField("/tea")))
	fmt.Println("ordered", order)

	// Another device adds milk while the order is being placed.
	must(db.Patch(ctx, "carts", "ada", client.Increment("/milk", 1)))

	var items map[string]int64
	if err := json.Unmarshal(order.Data, &items); err != nil {
		log.Fatal(err)
	}

	var subtract []client.MapOp
	for item, count := range items {
		subtract = append(subtract, client.Increment(client.FieldPath(item), -count))
	}
	fmt.Println("left", must(db.Patch(ctx, "carts", "ada", subtract...)))
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
