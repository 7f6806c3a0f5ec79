// This program applies a setting whenever it changes.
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

	for change, err := range db.Watch(ctx, "config", "shop", nil) {
		config := struct {
			PageSize int `json:"page_size"`
		}{PageSize: 20}
		if value := must(change.Value, err); value != nil {
			if err := json.Unmarshal(value.Data, &config); err != nil {
				log.Printf("keeping the previous configuration: %v", err)
				continue
			}
		}
		fmt.Println("page size", config.PageSize)
	}
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
