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

	for _, event := range []string{"view-1", "view-2", "view-1"} {
		must(db.Add(ctx, "views", "home", 1, &client.AddOptions{IdempotencyKey: event}))
	}
	fmt.Printf("%s views\n", must(db.Get(ctx, "views", "home", nil)).Data)
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
