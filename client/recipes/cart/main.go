// This program fills a shopping cart and checks it out.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.New(client.Options{Endpoints: []string{os.Getenv("STARLING_ENDPOINT")}}))
	defer db.Close()
	edit := func(ops ...client.MapOp) []byte { return must(db.Patch(ctx, "carts", "ada", ops, nil)).Data }

	edit(client.Increment("/milk", 2), client.Increment("/tea", 1))
	order := edit(client.RemoveField("/tea"))
	fmt.Printf("ordered %s\n", order)

	// Another device adds milk while the order is being placed.
	edit(client.Increment("/milk", 1))

	var items map[string]int64
	if err := json.Unmarshal(order, &items); err != nil {
		log.Fatal(err)
	}
	var subtract []client.MapOp
	for item, count := range items {
		subtract = append(subtract, client.Increment(client.FieldPath(item), -count))
	}
	fmt.Printf("left %s\n", edit(subtract...))
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
