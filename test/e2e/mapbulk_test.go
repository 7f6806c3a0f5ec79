package e2e

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"starling/client"
)

// Batches, listings and explanations treat a map as the single-key requests do.
func TestMapsInBatchesAndListings(t *testing.T) {
	simulate(t, 3, []string{"STARLING_PARTITIONS=4"}, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		o := newOperator(t, c.sim.Cluster, 3, "")
		o.mustSucceed(o.CreateBucket(ctx, "m", client.BucketProperties{Conflicts: "map"}))
		const edit = `[{"op":"increment","path":"/n","delta":2},{"op":"add-to-set","path":"/s","value":"x"}]`
		const plain, typed = `{"n":2,"s":["x"]}`, `{"value":{"n":2,"s":["x"]},"sets":["/s"],"counters":["/n"]}`
		patch := client.Op{Kind: client.OpPatch, Key: "k", Data: []byte(edit), IdempotencyKey: "once"}

		invalid := client.Op{
			Kind: client.OpPatch,
			Key:  "bad",
			Data: []byte(`[{"op":"set","path":"/a","value":"text"},{"op":"increment","path":"/a","delta":1}]`),
		}

		wantRejected := func(err error, detail string) {
			t.Helper()
			p, ok := errors.AsType[*client.Problem](err)
			if !ok || p.Status != 422 || !strings.Contains(p.Detail, detail) {
				t.Errorf("got %v, want 422 and %q", err, detail)
			}
		}

		for _, want := range []string{plain, typed} { // The second batch is a retry.
			results, err := o.Batch(ctx, "m", []client.Op{patch, invalid}, &client.BatchOptions{Typed: want == typed})
			noError(t, err)
			if string(results[0].Document) != want {
				t.Errorf("the patch returned %s, %v; want %s", results[0].Document, results[0].Err, want)
			}
			wantRejected(results[1].Err, "/a")
		}

		a := c.do(200, "PATCH", 2, "/v1/buckets/m/keys/k", edit, "Idempotency-Key", "once")
		if string(a.body) != plain {
			t.Errorf("a retry outside the batch returned %s, want %s", a.body, plain)
		}

		results, err := o.Batch(ctx, "undeclared", []client.Op{patch}, nil)
		noError(t, err)
		wantRejected(results[0].Err, "conflicts=map")

		var listed *client.Value
		for _, want := range []string{typed, plain} {
			for key, err := range o.Keys(ctx, "m", &client.KeysOptions{Values: true, Typed: want == typed}) {
				noError(t, err)
				if key.Name != "k" || string(key.Value.Data) != want {
					t.Errorf("listed %s with %s, want k with %s", key.Name, key.Value.Data, want)
				}
				listed = key.Value
			}
		}

		// Writing a listed document back with its context does not undo a later edit.
		o.mustSucceed(o.Patch(ctx, "m", "k", client.RemoveFromSet("/s", "x"), client.SetField("/later", true)))
		o.put("m", "k", plain, listed.Context)
		o.wantContents("m", `k:{"later":true,"n":2,"s":[]}`)

		// A patch with a context removes only what that context has seen.
		results, err = o.Batch(ctx, "m", []client.Op{{
			Kind:    client.OpPatch,
			Key:     "k",
			Data:    []byte(`{"later":null,"n":null}`),
			Context: listed.Context,
		}}, nil)
		noError(t, errors.Join(err, results[0].Err))
		if string(results[0].Document) != `{"later":true,"s":[]}` {
			t.Errorf("the patch with a context returned %s", results[0].Document)
		}

		o.mustSucceed(o.Delete(ctx, "m", "k",
			&client.DeleteOptions{Consistency: client.Consistency{Level: client.All}}))
		o.wantContents("m", "")

		e, err := o.admin.Explain(ctx, "m", "k")
		noError(t, err)
		if !strings.HasSuffix(e.Summary, "the same version, a delete") || !e.Replicas[0].Siblings[0].Deleted {
			text, _ := json.Marshal(e)
			t.Errorf("a deleted map is explained as %s", text)
		}
	})
}
