// This program keeps a session that expires 30 minutes after its last use.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"time"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.FromEnv())
	defer db.Close()

	id := rand.Text()
	must(db.Put(ctx, "sessions", id, []byte("ada"), &client.PutOptions{TTL: idle}))
	fmt.Println(must(visit(ctx, db, id)))
	must(db.Delete(ctx, "sessions", id, nil))
	fmt.Println(must(visit(ctx, db, id)))
}

const idle = 30 * time.Minute

func visit(ctx context.Context, db *client.Client, id string) (string, error) {
	session, err := db.Get(ctx, "sessions", id, nil)
	if errors.Is(err, client.ErrNotFound) {
		return "signed out", nil
	} else if err != nil {
		return "", err
	}

	// The condition fails if another request has renewed or ended the session.
	_, err = db.Put(ctx, "sessions", id, session.Data, &client.PutOptions{TTL: idle, IfMatch: session.ETag})
	if err != nil && !errors.Is(err, client.ErrConditionFailed) {
		return "", err
	}
	return "signed in as " + string(session.Data), nil
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
