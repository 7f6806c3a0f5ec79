// This program keeps a directory equal to a bucket.
package main

import (
	"context"
	"errors"
	"log"
	"net/url"
	"os"

	"starling/client"
)

func main() {
	ctx := context.Background()
	db := must(client.FromEnv())
	defer db.Close()

	prices := db.Bucket("prices", "lww")
	for {
		since, _ := os.ReadFile("cursor") // Without the file, the feed starts with a snapshot.
		for event, err := range prices.Changes(ctx, &client.ChangesOptions{Since: string(since)}) {
			if err == nil {
				err = apply(event)
			} else if errors.Is(err, client.ErrCursorExpired) {
				err = os.RemoveAll("cursor")
			}
			if err != nil {
				log.Fatal(err)
			}
		}
	}
}

func apply(event client.FeedEvent) error {
	file := "mirror/" + url.PathEscape(event.Key) + ".value"
	switch event.Type {
	case client.FeedSnapshotStart:
		return errors.Join(os.RemoveAll("mirror"), os.Mkdir("mirror", 0o700))
	case client.FeedPut:
		return os.WriteFile(file, event.Value.Data, 0o600)
	case client.FeedDelete:
		return os.RemoveAll(file)
	case client.FeedCheckpoint:
		return os.WriteFile("cursor", []byte(event.Checkpoint.Cursor), 0o600)
	}

	return nil
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
