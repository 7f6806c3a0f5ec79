package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"starling/client"
	"starling/client/admin"
	"starling/internal/waittest"
)

// queryKeys returns the keys of the first page of a query, separated by spaces.
func (c *cluster) queryKeys(at int, bucket, index, body string) string {
	c.t.Helper()
	var page client.QueryDocument
	path := fmt.Sprintf("/v1/buckets/%s/indexes/%s/query", bucket, index)
	noError(c.t, json.Unmarshal(c.do(200, "POST", at, path, body).body, &page))

	var keys []string
	for _, k := range page.Keys {
		keys = append(keys, k.Key)
	}
	return strings.Join(keys, " ")
}

func TestIndexesInEveryMode(t *testing.T) {
	simulate(t, 4, nil, func(t *testing.T, c *cluster) {
		for _, mode := range []string{"siblings", "lww", "map", "linearizable"} {
			bucket := "/v1/buckets/" + mode
			c.declare(mode, `{"conflicts":"`+mode+`","indexes":{"newest":["/created"]}}`)
			for i := 1; i <= c.n; i++ {
				document := fmt.Sprintf(`{"created":%d,"tags":["t%d"]}`, i, i%2)
				c.do(204, "PUT", i, fmt.Sprint(bucket, "/keys/a", i), document)
			}
			c.do(204, "PUT", 1, bucket+"/keys/brief?ttl=2s", `{"created":9,"tags":["t1"]}`)

			// A PATCH keeps the indexes that it does not name.
			c.do(200, "PATCH", 2, bucket+"?confirm="+mode, `{"indexes":{"by_tag":["/tags","/created"]}}`)
			if got := c.queryKeys(3, mode, "newest", `{"reverse":true,"limit":2}`); got != "brief a4" {
				t.Errorf("%s: the newest articles are %q", mode, got)
			}

			c.do(204, "DELETE", 4, bucket+"/keys/a1", "")
			waittest.Eventually(t, "the query omits the deleted and the expired article", func() bool {
				return c.queryKeys(4, mode, "by_tag", `{"equal":["t1"]}`) == "a3"
			})
			wantIn(t, c.do(200, "POST", 1, bucket+"/indexes/newest/count?consistency=all", `{"gte":3}`), `"count":2`)

			c.do(200, "PATCH", 2, bucket+"?confirm="+mode, `{"indexes":{"newest":null}}`)
			wantIn(t, c.do(404, "POST", 3, bucket+"/indexes/newest/query", ""), "Its indexes are by_tag")

			testLimitOnEntries(t, c, mode)
		}

		for _, mode := range []string{"counter", "redis"} {
			properties := `{"conflicts":"` + mode + `","indexes":{"a":["/a"]}}`
			wantIn(t, c.do(400, "PUT", 1, "/v1/buckets/"+mode, properties), "cannot have indexes")
		}
	})
}

func testLimitOnEntries(t *testing.T, c *cluster, mode string) {
	tags := make([]int, 11_000)
	for i := range tags {
		tags[i] = i
	}
	value, _ := json.Marshal(map[string]any{"tags": tags})

	methods := []string{"PUT"}
	if mode == "map" || mode == "linearizable" {
		methods = append(methods, "PATCH")
	}

	// Each entry repeats the key, and one of the nodes must forward the write.
	key := "/v1/buckets/" + mode + "/keys/" + strings.Repeat("k", 1000)
	for i := 1; i <= c.n; i++ {
		for _, method := range methods {
			wantIn(t, c.do(413, method, i, key, string(value)), "too-many-index-entries")
		}
	}
	c.do(404, "GET", 1, key, "")
}

// Source: "Adding and dropping an index" in docs/build/indexes.md.
func TestRestoreKeepsIndexes(t *testing.T) {
	withOperator(t, 3, func(t *testing.T, c *cluster, o *operator) {
		for _, mode := range []string{"siblings", "lww", "map", "linearizable"} {
			c.declare(mode, `{"conflicts":"`+mode+`","indexes":{"newest":["/created"]}}`)
			o.put(mode, "a", `{"created":2}`, "")
			o.put(mode, "b", `{"created":1}`, "")
			o.job(admin.JobCreate, admin.BackupRequest{})

			wantRestored := func(rewind bool) {
				t.Helper()
				o.job(admin.JobRestore, admin.BackupRequest{Buckets: []string{mode}, Rewind: rewind})

				if got := c.queryKeys(2, mode, "newest", ""); got != "b a" {
					t.Errorf("%s: after a restore with rewind=%t, the index has %q", mode, rewind, got)
				}
				wantIn(t, c.do(200, "POST", 3, "/v1/buckets/"+mode+"/indexes/newest/count", ""), `"count":2`)
			}

			o.put(mode, "b", `{"created":3}`, "")
			o.put(mode, "c", `{"created":4}`, "")
			wantRestored(true)

			o.mustSucceed(o.admin.DropBucket(t.Context(), mode))
			wantRestored(false)
		}
	})
}
