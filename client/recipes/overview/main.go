// This program edits a cart, tags and a profile, erases the user, and watches a setting.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.New(client.Options{Endpoints: []string{os.Getenv("STARLING_ENDPOINT")}}))
	defer db.Close()

	cart := must(db.Patch(ctx, "users", "ada/cart", []client.MapOp{client.Increment("/milk", 2)}, nil))
	must(db.Patch(ctx, "users", "ada/photo", []client.MapOp{client.AddToSet("/tags", "sea"), client.AddToSet("/tags", "sun")}, nil))
	photo := must(db.Patch(ctx, "users", "ada/photo", []client.MapOp{client.RemoveFromSet("/tags", "sun")}, nil))
	profile := must(db.Patch(ctx, "users", "ada/profile", []client.MapOp{client.SetField("/city", "Berlin")}, nil))
	fmt.Printf("%s %s %s\n", cart.Data, photo.Data, profile.Data)

	fmt.Println("erased", must(db.DeletePrefix(ctx, "users", "ada/", nil)).Count)

	for change, err := range db.Watch(ctx, "config", "theme", nil) {
		if setting := must(change.Value, err); setting != nil {
			fmt.Printf("%s\n", setting.Data)
		}
	}
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
