// This program gives each name to at most one user, despite crashes and changes of name.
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

	r := registry{db.Bucket("accounts", "linearizable"), db.Bucket("names", "linearizable")}
	for _, user := range []string{"user-1", "user-2", "user-3"} {
		must(r.accounts.Put(ctx, user, nil, nil))
	}

	fmt.Println(must(r.setName(ctx, "user-1", "ada")))
	fmt.Println(must(r.setName(ctx, "user-2", "ada")))

	// The server of user-2 crashes after this step.
	if err := r.claim(ctx, "user-2", "grace"); err != nil {
		log.Fatal(err)
	}
	fmt.Println(must(r.setName(ctx, "user-3", "grace")))

	fmt.Println(must(r.setName(ctx, "user-1", "lovelace")))
	fmt.Println(must(r.setName(ctx, "user-2", "ada")))
}

type registry struct{ accounts, names client.Handle }

var errTaken = errors.New("another account has the name")

func (r registry) setName(ctx context.Context, user, name string) (string, error) {
	for {
		account, err := r.accounts.Get(ctx, user, nil)
		if err == nil {
			err = r.claim(ctx, user, name)
		}
		if err == nil {
			_, err = r.accounts.Put(ctx, user, []byte(name), &client.PutOptions{IfMatch: account.ETag})
		}

		if errors.Is(err, errTaken) {
			return user + " cannot have " + name, nil
		} else if !errors.Is(err, client.ErrConditionFailed) {
			return user + " is now " + name, err
		}
	}
}

// claim points the name to the user, unless another account has the name.
func (r registry) claim(ctx context.Context, user, name string) error {
	condition := &client.PutOptions{IfNoneMatch: "*"}

	old, err := r.names.Get(ctx, name, nil)
	if err == nil {
		condition = &client.PutOptions{IfMatch: old.ETag}
		if holder := string(old.Data); holder != user {
			err = r.fence(ctx, holder, name)
		}
	}
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return err
	}

	_, err = r.names.Put(ctx, name, []byte(user), condition)
	return err
}

// fence gives the holder's account a new ETag, which stops the holder if it is still about to take
// the name.
func (r registry) fence(ctx context.Context, holder, name string) error {
	account, err := r.accounts.Get(ctx, holder, nil)
	if err != nil {
		return err
	}
	if string(account.Data) == name {
		return errTaken
	}

	_, err = r.accounts.Put(ctx, holder, account.Data, &client.PutOptions{IfMatch: account.ETag})
	return err
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
