// This program calls the node at $NODE_URL through the client that oapi-codegen generated.
package main

import (
	"context"
	"log"
	"os"
	"strings"

	"generated/api"
)

func main() {
	ctx := context.Background()
	c, err := api.NewClientWithResponses(os.Getenv("NODE_URL"))
	equal(err, nil)
	const key, value = "a/b +%2F?ü", "\x00\xff\r"
	ok(c.PutKeyWithBodyWithResponse(ctx, "go", key,
		&api.PutKeyParams{Ttl: new("1h"), Sloppy: new(false)}, "image/png", strings.NewReader(value)))
	equal(string(ok(c.GetKeyWithResponse(ctx, "go", key, nil)).Body), value)
	ok(c.PutKeyWithBodyWithResponse(ctx, "go", key,
		&api.PutKeyParams{XStarlingContext: new("none")}, "text/plain", strings.NewReader("v")))
	equal(len(ok(c.GetKeyWithResponse(ctx, "go", key, nil)).JSON300.Siblings), 2)

	equal(
		*ok(c.ListKeysWithResponse(ctx, "go", &api.ListKeysParams{
			Prefix: new("a/b +"),
			Values: new(true),
		})).JSON200.Keys[0].Key,
		key,
	)

	batch := api.Batch{
		Operations: []api.BatchOperation{{Op: "put", Key: new(".."), Value: new("v")}, {Op: "get", Key: new("absent")}},
	}

	equal(ok(c.BatchWithResponse(ctx, "go", nil, batch)).JSON200.Results[1].Status, 404)
	ok(c.DeleteKeyWithResponse(ctx, "go", key, nil))
	absent, err := c.GetKeyWithResponse(ctx, "go", key, nil)
	equal(err, nil)
	equal(absent.ApplicationproblemJSON404.Type, "/problems/key-not-found")

	head, err := c.HeadKeyWithResponse(ctx, "go", key, nil)
	equal(err, nil)
	equal(head.StatusCode(), 404)
	ok(c.DeleteKeysWithResponse(ctx, "go", &api.DeleteKeysParams{Prefix: ".", Confirm: new("go")}))

	for _, mode := range []api.BucketPropertiesConflicts{"map", "counter", "linearizable"} {
		ok(c.PutBucketWithResponse(ctx, string(mode), nil, api.BucketProperties{Conflicts: &mode}))
	}

	var patch api.Patch
	equal(patch.FromMapOperations(api.MapOperations{
		{Op: "increment", Path: "/n", Delta: new(int64(2))},
		{Op: "set", Path: "/a", Value: false},
	}), nil)

	ok(c.PatchKeyWithResponse(ctx, "map", key, nil, patch))
	merged := ok(c.PatchKeyWithApplicationMergePatchPlusJSONBodyWithResponse(ctx,
		"map", key, nil, api.MergePatch{"b": 1}))
	equal(len(*merged.JSON200), 3)
	equal(
		ok(c.AddKeyWithResponse(ctx, "counter", key, nil, api.AddKeyJSONRequestBody{Delta: 1<<53 + 1})).JSON200.Value,
		1<<53+1,
	)

	for _, status := range []int{204, 412} {
		put, err := c.PutKeyWithBodyWithResponse(ctx, "linearizable", key,
			&api.PutKeyParams{IfNoneMatch: new("*")}, "text/plain", strings.NewReader("v"))
		equal(err, nil)
		equal(put.StatusCode(), status)
	}

	// These calls fail if a response does not fit its generated type.
	ok(c.PutTransferLimitWithResponse(ctx, api.PutTransferLimitJSONRequestBody{BytesPerSecond: 1 << 20}))
	ok(c.PlanChangeWithResponse(ctx, &api.PlanChangeParams{Join: &[]string{"n8", "n9"}}))
	ok(c.DropBucketWithResponse(ctx, "go", &api.DropBucketParams{Confirm: "go"}))
	ok(c.ListBucketsWithResponse(ctx, nil))
	ok(c.ExplainKeyWithResponse(ctx, "map", key))
	ok(c.GetKeyRingWithResponse(ctx, "map", key))
	ok(c.GetRingWithResponse(ctx, nil))
	ok(c.GetClusterWithResponse(ctx))
	ok(c.HeadClusterWithResponse(ctx))
	ok(c.GetConvergenceWithResponse(ctx, nil))
	ok(c.GetHealthWithResponse(ctx))
	ok(c.GetHistoryWithResponse(ctx))
	ok(c.GetEventsWithResponse(ctx))
	ok(c.GetHostWithResponse(ctx))
	ok(c.GetHintsWithResponse(ctx))
	ok(c.StartRepairWithResponse(ctx, nil))
	ok(c.GetScrubWithResponse(ctx))
	ok(c.GetSessionWithResponse(ctx))
	ok(c.GetDocumentWithResponse(ctx))
}

func ok[T interface{ StatusCode() int }](response T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	if response.StatusCode() >= 400 {
		log.Panicf("%T has status %d", response, response.StatusCode())
	}
	return response
}

func equal[T comparable](got, want T) {
	if got != want {
		log.Panicf("got %v, want %v", got, want)
	}
}
