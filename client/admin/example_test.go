package admin_test

import (
	"context"
	"fmt"
	"log"

	"starling/client/admin"
)

// This example lists the members of a cluster that has one node.
func Example() {
	c := admin.New(connect()) // An application calls client.New or client.FromEnv instead.
	defer c.Close()

	cluster, err := c.Cluster(context.Background())
	if err != nil {
		log.Fatal(err)
	}

	for _, m := range cluster.Members {
		fmt.Printf("state=%s alive=%t\n", m.State, m.Alive)
	}
	// Output: state=active alive=true
}

// One client can serve both an application and its administration.
func ExampleClient_DropBucket() {
	db, ctx := connect(), context.Background()
	defer db.Close()

	if _, err := db.Put(ctx, "trial", "ada", []byte("apples"), nil); err != nil {
		log.Fatal(err)
	}

	pending, err := admin.New(db).DropBucket(ctx, "trial")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("members that have yet to confirm the drop:", len(pending))

	_, err = db.Get(ctx, "trial", "ada", nil)
	fmt.Println(err)
	// Output:
	// members that have yet to confirm the drop: 0
	// client: trial/"ada" not found
}
