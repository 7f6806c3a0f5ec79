// This program does its work in one process at a time.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.FromEnv())
	defer db.Close()

	log.Fatal(db.Elect(ctx, "locks", "scheduler", &client.LockOptions{TTL: 10 * time.Second}, lead))
}

func lead(ctx context.Context, fence uint64) error {
	for ctx.Err() == nil {
		fmt.Println("leading with fence", fence)
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
	return nil
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
