// This program gives a user name to the first user who claims it.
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

	names := db.Bucket("names", "linearizable")
	for _, user := range []string{"user-1", "user-2"} {
		_, err := names.Put(ctx, "ada", []byte(user), &client.PutOptions{IfNoneMatch: "*"})
		switch {
		case err == nil:
			fmt.Println(user, "has the name")
		case errors.Is(err, client.ErrConditionFailed):
			fmt.Println(user, "must choose another")
		default:
			log.Fatal(err)
		}
	}
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
