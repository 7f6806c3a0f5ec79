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

	sessions := db.Bucket("sessions", "linearizable")
	id := rand.Text()
	must(sessions.Put(ctx, id, []byte("ada"), &client.PutOptions{TTL: idle}))
	fmt.Println(must(visit(ctx, sessions, id)))
	must(sessions.Delete(ctx, id, nil))
	fmt.Println(must(visit(ctx, sessions, id)))
}

const idle = 30 * time.Minute

func visit(ctx context.Context, sessions client.Handle, id string) (string, error) {
	session, err := sessions.Get(ctx, id, nil)
	if errors.Is(err, client.ErrNotFound) {
		return "signed out", nil
	} else if err != nil {
		return "", err
	}

	// The condition fails if another request has renewed or ended the session.
	_, err = sessions.Put(ctx, id, session.Data, &client.PutOptions{TTL: idle, IfMatch: session.ETag})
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
