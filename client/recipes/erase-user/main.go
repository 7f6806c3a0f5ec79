// This program deletes the keys of one user.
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

	user := "42"

	must(db.Bucket("carts", "map").Delete(ctx, user, nil))
	deleted := must(db.Bucket("users", "map").DeletePrefix(ctx, user+"/", nil))
	fmt.Printf("erased the cart and %d other keys\n", deleted.Count)
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
