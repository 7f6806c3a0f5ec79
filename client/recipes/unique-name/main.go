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

	accounts := db.Bucket("accounts", "linearizable")
	fmt.Println(must(setName(ctx, accounts, "user-1", "ada")))
	fmt.Println(must(setName(ctx, accounts, "user-2", "ada")))
	fmt.Println(must(setName(ctx, accounts, "user-2", "grace")))
	fmt.Println(must(setName(ctx, accounts, "user-1", "lovelace")))
	fmt.Println(must(setName(ctx, accounts, "user-2", "ada")))
}

func setName(ctx context.Context, accounts client.Handle, user, name string) (string, error) {
	take := client.Op{Kind: client.OpPut, Bucket: "names", Key: name, Data: []byte(user), IfNoneMatch: "*"}
	save := client.Op{Kind: client.OpPut, Key: user, Data: []byte(name)}
	var release []client.Op

	switch account, err := accounts.Get(ctx, user, nil); {
	case errors.Is(err, client.ErrNotFound):
		save.IfNoneMatch = "*"
	case err != nil:
		return "", err
	case string(account.Data) == name:
		return user + " is already " + name, nil
	default:
		save.IfMatch = account.ETag
		release = []client.Op{{Kind: client.OpDelete, Bucket: "names", Key: string(account.Data)}}
	}

	_, err := accounts.Transact(ctx, append([]client.Op{take, save}, release...), nil)
	if errors.Is(err, client.ErrConditionFailed) && client.Failures(err)[0].Index == 0 {
		return user + " cannot have " + name, nil
	}
	return user + " is now " + name, err
}

func must[T any](result T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return result
}
