package httpapi

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"testing"
	"time"

	"starling/coordinator"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/version"
)

// A client may retry a single write in a batch, or at a node of another release. Both forms must
// therefore reach the KV as the same write, and its ID must never change.
func TestSingleAndBatchedWritesAreEqual(t *testing.T) {
	const future = "2030-01-01T00:00:00Z"

	secret := testMap().Settings.Secret
	seen := version.Vector{{Actor: testActor, Seq: 3}}

	for _, tc := range []struct {
		name                 string
		mode                 datatype.Mode
		method, suffix, body string
		op                   fields
		hasContext           bool
		id                   string
	}{
		{"blind put", datatype.Siblings, "PUT", "?", "v", fields{"op": "put", "value": "v"}, false, "13944cd2"},
		{
			"put with a context", datatype.Siblings, "PUT", "?ttl=1m", "v",
			fields{"op": "put", "value": "v", "ttl": "1m"}, true, "cc2311d0",
		},
		{
			"put with an expiry time", datatype.Siblings, "PUT", "?expires_at=" + future, "v",
			fields{"op": "put", "value": "v", "expires_at": future}, false, "508bbb35",
		},
		{
			"conditional put", datatype.Linearizable, "PUT", "?", "v",
			fields{"op": "put", "value": "v"}, true, "9df2cd7f",
		},
		{"put of a map", datatype.Map, "PUT", "?", "{}", fields{"op": "put", "value": "{}"}, true, "e28c0ac9"},
		{"blind delete", datatype.Siblings, "DELETE", "?", "", fields{"op": "delete"}, false, "53d909a8"},
		{"delete with a context", datatype.Siblings, "DELETE", "?", "", fields{"op": "delete"}, true, "a1f86169"},
		{"delete of a counter", datatype.Counter, "DELETE", "?", "", fields{"op": "delete"}, false, "940209a8"},
		{
			"increment", datatype.Counter, "POST", "/add?ttl=1m", `{"delta":-2}`,
			fields{"op": "add", "delta": -2, "ttl": "1m"}, false, "3756ee93",
		},
		{
			"patch", datatype.Map, "PATCH", "?ttl=1m", `{"a":1}`,
			fields{"op": "patch", "patch": fields{"a": 1}, "ttl": "1m"}, true, "aabb9d94",
		},
		{
			"increment with a TTL", datatype.Linearizable, "POST", "/add?ttl=1m", `{"delta":1}`,
			fields{"op": "add", "delta": 1, "ttl": "1m"}, false, "14d04752",
		},
		{
			"increment with an initial TTL", datatype.Linearizable, "POST", "/add?initial_ttl=1m", `{"delta":1}`,
			fields{"op": "add", "delta": 1, "initial_ttl": "1m"}, false, "1faf6c81",
		},
		{
			"patch of an existing key", datatype.Linearizable, "PATCH", "?", `{"a":1}`,
			fields{"op": "patch", "patch": fields{"a": 1}, "if_match": "*"}, false, "4cdc99be",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := serveBatches(t)
			f.declare("b", bucket.Properties{Mode: tc.mode, TTL: time.Hour})

			writes := make(chan coordinator.Write, 2)
			f.kv.onPut = func(_ context.Context, w coordinator.Write) (coordinator.PutResult, error) {
				writes <- w
				return coordinator.PutResult{}, errIdle
			}

			shared := []string{
				"Idempotency-Age: 60000",
				fmt.Sprintf("Starling-Attempt: sent=%d, window=60000", f.now.Now().UnixMilli()),
			}
			headers := append([]string{"Idempotency-Key: i"}, shared...)
			op := fields{"key": "k", "idempotency_key": "i"}
			maps.Copy(op, tc.op)

			if tags, ok := op["if_match"].(string); ok {
				headers = append(headers, "If-Match: "+tags)
			}
			if tc.hasContext {
				token := sealToken(secret[:], f.cluster.Map().Buckets.Find("b").StoredName(), "k", seen, nil)
				headers, op["context"] = append(headers, withContext(token)), token
			}

			f.do(tc.method, "/v1/buckets/b/keys/k"+tc.suffix+"&consistency=any", tc.body, headers...).want(503)
			a := f.do("POST", "/v1/buckets/b/batch?consistency=any", batchOf(t, op), shared...).want(200)
			if len(writes) != 2 {
				t.Fatalf("the KV received %d writes; the batch returned %s", len(writes), a.body)
			}

			single, batched := <-writes, <-writes
			for _, w := range []*coordinator.Write{&single, &batched} {
				if w.WindowEnd.IsZero() {
					t.Errorf("the write has no window: %+v", w)
				}
				// Both fields depend on the time at which the request arrived.
				w.WindowEnd, w.Age = time.Time{}, w.Age.Truncate(time.Minute)
			}

			if !reflect.DeepEqual(single, batched) {
				t.Errorf("single:  %+v, %+v\nbatched: %+v, %+v", single, single.Op, batched, batched.Op)
			}
			if id := fmt.Sprintf("%x%x", single.ID[:2], single.ID[len(single.ID)-2:]); id != tc.id {
				t.Errorf("the ends of the ID are %s, want %s", id, tc.id)
			}
		})
	}
}
