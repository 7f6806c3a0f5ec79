package e2e

import (
	"strings"
	"testing"
	"time"

	"starling/client"
)

// Every step goes through another of five nodes, so most writes are forwarded to an owner.
func TestMapsOverHTTP(t *testing.T) {
	simulate(t, 5, nil, func(t *testing.T, c *cluster) {
		const context, idempotency = "X-Starling-Context", "Idempotency-Key"
		node := 0
		do := func(status int, method, body string, header ...string) response {
			t.Helper()
			node = node%5 + 1
			return c.do(status, method, node, keys+"k", body, header...)
		}

		want := func(a response, text string) response {
			t.Helper()
			if !strings.Contains(string(a.body), text) {
				t.Fatalf("got %s, want %s", a.body, text)
			}
			return a
		}
		want(do(422, "PATCH", `{"a":1}`), "conflicts=map")

		o := newOperator(t, c.sim.Cluster, 2, t.TempDir())
		o.mustSucceed(o.CreateBucket(t.Context(), "b", client.BucketProperties{Conflicts: "map"}))

		do(204, "PUT", `{"tags":["b","a"], "n":10, "city":"Zurich", "none":null, "e":{}}`)
		want(do(200, "GET", ""), `{"city":"Zurich","e":{},"n":10,"none":null,"tags":["b","a"]}`)
		want(do(200, "PATCH", `{"city":"Berlin","none":null,"e":null}`), `{"city":"Berlin","n":10,"tags":["b","a"]}`)

		// A retry counts once, even after its member was removed.
		const edit = `[{"op":"add-to-set","path":"/tags","value":"c"},{"op":"increment","path":"/n","delta":1}]`
		before := want(do(200, "PATCH", edit, idempotency, "first"), `"n":11,"tags":["a","b","c"]`)

		for _, key := range []string{"second", "third", "fourth"} {
			do(200, "PATCH", `[{"op":"remove-from-set","path":"/tags","value":"c"}]`, idempotency, key)
		}
		want(do(200, "PATCH", edit, idempotency, "first"), `"n":11,"tags":["a","b"]`)
		want(do(422, "PATCH", `{"n":0}`, idempotency, "first"), "idempotency-key-reused")
		want(do(422, "DELETE", "", idempotency, "fourth"), "idempotency-key-reused")

		// Writing back an old read does not undo the removal.
		do(204, "PUT", string(before.body), context, before.context())
		const typed = `{"value":{"city":"Berlin","n":11,"tags":["a","b"]},"sets":["/tags"],"counters":["/n"]}`
		want(do(200, "GET", "", "Accept", client.TypedMapContentType, context, before.context()), typed)

		want(do(422, "PATCH", `[{"op":"remove","path":"/n"},{"op":"increment","path":"/city","delta":1}]`), "/city")
		want(do(422, "PATCH", `[{"op":"increment","path":"/n","delta":9223372036854775807}]`), "/n")
		want(do(422, "PUT", `[]`), "JSON object")

		do(415, "PATCH", `[]`, "Content-Type", "application/json-patch+json")
		do(403, "PATCH", `{}`, "Sec-Fetch-Site", "cross-site")

		// A delete removes only what its context has seen.
		read := want(do(200, "GET", ""), `{"city":"Berlin","n":11,"tags":["a","b"]}`)
		res, err := o.Patch(t.Context(), "b", "k", client.AddToSet("/tags", "d"))
		if err != nil || !strings.Contains(string(res.Data), `["a","b","d"]`) {
			t.Fatalf("Patch returned %+v, %v", res, err)
		}

		do(204, "DELETE", "", context, read.context())
		want(do(200, "GET", ""), `{"tags":["d"]}`)
		do(204, "DELETE", "")
		do(404, "GET", "")

		// The typed form recreates the types, and a patch keeps the expiry.
		c.do(204, "PUT", 1, keys+"k?ttl=5s", typed, "Content-Type", client.TypedMapContentType)
		want(do(200, "PATCH", `[]`, "Accept", client.TypedMapContentType), typed)

		time.Sleep(6 * time.Second) // The time is virtual.
		do(404, "GET", "")
		want(do(200, "PATCH", `{"a":1}`), `{"a":1}`)
	})
}
