package main

import (
	"context"
	"fmt"
	"log"

	"starling/client"
)

func main() {
	ctx, db := context.Background(), must(client.FromEnv())
	users, config := db.Bucket("users", "map"), db.Bucket("config", "map")

	fmt.Println("cart", must(users.Patch(ctx, "ada/cart", nil, client.Increment("/milk", 2))))
	must(users.Patch(ctx, "ada/photo", nil, client.AddToSet("/tags", "sea"), client.AddToSet("/tags", "sun")))
	fmt.Println("photo", must(users.Patch(ctx, "ada/photo", nil, client.RemoveFromSet("/tags", "sun"))))
	fmt.Println("profile", must(users.Patch(ctx, "ada/profile", nil, client.SetField("/city", "Berlin"))))

	fmt.Println("erased", must(users.DeletePrefix(ctx, "ada/", nil)).Count)

	for theme, err := range client.WatchJSON(ctx, config, "theme", map[string]string{"color": "gray"}, nil) {
		fmt.Println("color", must(theme, err)["color"])
	}
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
