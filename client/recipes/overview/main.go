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

	fmt.Println("cart", must(db.Patch(ctx, "users", "ada/cart", client.Increment("/milk", 2))))
	must(db.Patch(ctx, "users", "ada/photo", client.AddToSet("/tags", "sea"), client.AddToSet("/tags", "sun")))
	fmt.Println("photo", must(db.Patch(ctx, "users", "ada/photo", client.RemoveFromSet("/tags", "sun"))))
	fmt.Println("profile", must(db.Patch(ctx, "users", "ada/profile", client.SetField("/city", "Berlin"))))

	fmt.Println("erased", must(db.DeletePrefix(ctx, "users", "ada/", nil)).Count)

	for theme, err := range client.WatchJSON(ctx, db, "config", "theme", map[string]string{"color": "gray"}, nil) {
		fmt.Println("color", must(theme, err)["color"])
	}
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
