// This program keeps a session that expires 30 minutes after its last use.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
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
	options := &client.PutOptions{TTL: idle, ContentType: "application/json"}
	must(sessions.Put(ctx, id, []byte(`{"user":"ada"}`), options))
	fmt.Println(must(visit(ctx, sessions, id, "/cart")))
	must(sessions.Delete(ctx, id, nil))
	fmt.Println(must(visit(ctx, sessions, id, "/cart")))
}

const idle = 30 * time.Minute

func visit(ctx context.Context, sessions client.Handle, id, page string) (string, error) {
	renewal := &client.PatchOptions{TTL: idle, IfMatch: "*"}
	result, err := sessions.Patch(ctx, id, renewal, client.SetField("/page", page))
	if errors.Is(err, client.ErrConditionFailed) {
		return "signed out", nil
	} else if err != nil {
		return "", err
	}

	var session struct{ User string }
	if err := json.Unmarshal(result.Data, &session); err != nil {
		return "", err
	}
	return "signed in as " + session.User, nil
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
