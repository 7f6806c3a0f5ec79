// This program applies a setting whenever it changes.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.FromEnv())
	defer db.Close()

	settings := db.Bucket("config", "map")
	for config, err := range client.WatchJSON(ctx, settings, "shop", shopConfig{PageSize: 20}, nil) {
		if errors.Is(err, client.ErrDecode) {
			log.Printf("keeping the previous configuration: %v", err)
			continue
		}
		fmt.Println("page size", must(config, err).PageSize)
	}
}

type shopConfig struct {
	PageSize int `json:"page_size"`
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
