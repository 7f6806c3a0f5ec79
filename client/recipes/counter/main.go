// This program counts events, even if one is delivered twice.
package main

import (
	"context"
	"fmt"
	"log"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.FromEnv())
	defer db.Close()

	views := db.Bucket("views", "counter")
	for _, event := range []string{"view-1", "view-2", "view-1"} {
		must(views.Add(ctx, "home", 1, &client.AddOptions{IdempotencyKey: event}))
	}
	fmt.Printf("%s views\n", must(views.Get(ctx, "home", nil)).Data)
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
