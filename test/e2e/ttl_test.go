package e2e

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/client"
	"starling/internal/waittest"
)

// 500 keys have a TTL of five seconds, and some more inherit that TTL from their bucket. They are
// readable until they expire, and through no node afterwards. Once they are purged, anti-entropy
// has nothing to repair.
func TestKeysExpire(t *testing.T) {
	const n, atOnce, ttl = 500, 50, 5 * time.Second
	simulate(t, 5, []string{"STARLING_ANTIENTROPY_INTERVAL=1s", "STARLING_TOMBSTONES_MIN_AGE=0s"},
		func(t *testing.T, c *cluster) {
			c.declare("mortal", fmt.Sprintf(`{"ttl":%q}`, ttl))
			name := func(k int) string { return fmt.Sprintf("key-%05d", k) }

			// Read back a tenth of the keys before they expire, and check their expiry times.
			readBack := func(i int, keys []map[string]any, written time.Time) int {
				results := c.batch(i, "", keys...)
				if time.Since(written) >= ttl { // The read was too slow to be conclusive.
					return 0
				}

				for k, r := range results {
					at, _ := r["expires_at"].(string)
					when, err := time.Parse(time.RFC3339, at)
					if r["status"] != 200.0 || err != nil || when.Before(written.Add(ttl-time.Second)) ||
						when.After(time.Now().Add(ttl+time.Second)) {
						t.Errorf("%s at n%d, %v after it was written: %v", keys[k]["key"], i, time.Since(written), r)
						break
					}
				}

				return len(results)
			}

			var writing sync.WaitGroup
			var mu sync.Mutex
			seen := 0
			for w := range c.n {
				writing.Go(func() {
					for from := w * atOnce; from < n; from += c.n * atOnce {
						var puts, gets []map[string]any
						for k := from; k < from+atOnce; k++ {
							puts = append(puts, map[string]any{
								"op":    "put",
								"key":   name(k),
								"value": "mortal",
								"ttl":   ttl.String(),
							})
							if k%10 == 0 {
								gets = append(gets, map[string]any{"op": "get", "key": name(k)})
							}
						}

						written := time.Now()
						for k, r := range c.batch(1+w, "", puts...) {
							if r["status"] != 204.0 {
								t.Errorf("%s at n%d: %v", name(from+k), 1+w, r)
								return
							}
						}

						got := readBack(1+(w+1)%c.n, gets, written)
						mu.Lock()
						seen += got
						mu.Unlock()
					}
				})
			}

			writing.Wait()
			c.do(204, "PUT", 1, keys+"immortal", "immortal")
			for k := range 50 {
				c.do(204, "PUT", 1+k%c.n, "/v1/buckets/mortal/keys/"+name(k), "by its bucket")
			}

			c.do(204, "PUT", 1, "/v1/buckets/mortal/keys/longer?ttl=1h", "by its own time")
			last := time.Now()
			a := c.do(200, "GET", 2, "/v1/buckets/mortal/keys/"+name(49), "")
			if a.Header.Get("Starling-Expires-At") == "" {
				t.Errorf("a read does not report the expiry time: %v", a.Header)
			}
			if seen == 0 {
				t.Error("no key was read before it expired")
			}

			time.Sleep(time.Until(last.Add(ttl))) // Let the keys' TTL elapse.
			c.wantExpired(n, name)
			for i := 1; i <= c.n; i++ {
				for k := range 50 {
					c.do(404, "GET", i, "/v1/buckets/mortal/keys/"+name(k)+"?consistency=one", "")
				}
			}

			var purged float64
			waittest.Eventually(c.t, "all keys to be purged", func() bool {
				purged = 0
				for i := range c.n {
					purged += c.metric(i+1, "starling_purge_keys_total", `"deleted"`)
				}
				return purged >= n+50
			}, waittest.Reason(func() string {
				v, err := c.convergence(1)
				return fmt.Sprintf("%v are, %+v, %v", purged, v.Blockers, err)
			}))

			c.awaitConvergence(1, func(v convergence) bool {
				return v.Tombstones == 0 && v.Hints == 0 && len(v.Blockers) == 0
			})

			for k := 0; k < n; k += 50 {
				c.wantNoTrace(name(k))
			}

			if e := c.explain("mortal", name(7)); strings.Contains(e, `"dot"`) {
				t.Errorf("%s left a trace: %s", name(7), e)
			}

			for i := 1; i <= c.n; i++ {
				if got, _ := c.listAll(i, ""); !slices.Equal(got, []string{"immortal"}) {
					t.Errorf("n%d lists %v", i, got)
				}
				c.do(200, "GET", i, "/v1/buckets/mortal/keys/longer", "")
			}

			previous := c.countRepairedKeys()
			since := time.Now()
			c.awaitConvergence(1, func(v convergence) bool { // Wait for another full comparison.
				return v.Oldest != nil && *v.Oldest < time.Since(since).Seconds()
			})

			if now := c.countRepairedKeys(); now != previous {
				t.Errorf("%v objects were sent between equal replicas", now-previous)
			}
		})
}

// wantExpired checks that single-replica reads find none of the n keys through any node.
func (c *cluster) wantExpired(n int, name func(int) string) {
	c.t.Helper()
	for i := 1; i <= c.n; i++ {
		var gets []map[string]any
		for k := range n {
			gets = append(gets, map[string]any{"op": "get", "key": name(k)})
		}
		c.mustBatch(404, i, "?consistency=one", gets)
		a := c.do(200, "GET", i, "/v1/buckets/b/keys?prefix=key-&limit=1", "")
		if strings.Contains(string(a.body), "key-0") {
			c.t.Errorf("n%d lists %s", i, a.body)
		}
	}
}

// countRepairedKeys counts the objects that exchanges have sent.
func (c *cluster) countRepairedKeys() (sum float64) {
	c.t.Helper()
	for i := range c.n {
		sum += c.metric(i+1, "starling_antientropy_shipped_keys_total")
	}
	return sum
}

func TestUpdateKeepsTheExpiryTime(t *testing.T) {
	simulate(t, 1, nil, func(t *testing.T, c *cluster) {
		cl, err := client.New(client.Options{
			Endpoints:   []string{c.url(1, "")},
			HTTPClient:  c.http,
			DisableRing: true,
			Resolve: func([]client.Sibling) (client.Sibling, error) {
				return client.Sibling{Data: []byte("merged")}, nil
			},
		})
		noError(t, err)
		defer cl.Close()

		for _, mode := range []string{"siblings", "lww", "redis", "linearizable"} {
			c.declare(mode, `{"conflicts":"`+mode+`","ttl":"1m"}`)
			key := "/v1/buckets/" + mode + "/keys/session"
			want := time.Now().Add(30 * time.Minute)
			c.do(204, "PUT", 1, key+"?ttl=30m", "old")
			if mode == "siblings" {
				c.do(204, "PUT", 1, key+"?ttl=10m", "concurrent", "X-Starling-Context", "none")
			}

			time.Sleep(time.Minute) // of virtual time
			_, err := cl.Update(t.Context(), mode, "session", func(*client.Value) ([]byte, error) {
				return []byte("new"), nil
			})
			noError(t, err)
			if v, err := cl.Get(t.Context(), mode, "session", nil); err != nil ||
				string(v.Data) != "new" || v.Expires.Sub(want).Abs() > time.Second {
				t.Errorf("%s: got %+v and error %v, want the new value to expire at %v", mode, v, err, want)
			}

			c.do(400, "PUT", 1, key+"?ttl=1h&expires_at=2100-01-01T00:00:00Z", "both")
			c.do(400, "PUT", 1, key+"?expires_at=tomorrow", "malformed")
			c.do(204, "PUT", 1, key+"?expires_at=1999-01-01T00:00:00Z", "expired")
			c.do(404, "GET", 1, key, "")
		}
	})
}

// updateTo replaces the value of a key with [client.Client.Update].
func updateTo(t *testing.T, cl *client.Client, bucket, key, value string) {
	t.Helper()
	_, err := cl.Update(t.Context(), bucket, key, func(*client.Value) ([]byte, error) { return []byte(value), nil })
	noError(t, err)
}

// An edit removes an expiry that came from a TTL that the bucket no longer has, and keeps an expiry
// that a client has chosen ("Expiring keys with a TTL" in docs/build/buckets.md).
func TestEditsAfterTheBucketsTTLIsRemoved(t *testing.T) {
	simulate(t, 4, nil, func(t *testing.T, c *cluster) {
		cl := c.dial(1)

		for _, mode := range []string{"siblings", "lww", "map", "redis", "linearizable"} {
			c.declare(mode, `{"conflicts":"`+mode+`","ttl":"1h"}`)
			bucket, value := "/v1/buckets/"+mode, `{"n":1}`

			edits := map[string]func(key string){
				"update": func(key string) { updateTo(t, cl, mode, key, value) },
				"batch": func(key string) {
					const put = `{"operations":[{"op":"put","key":%q,"value":%q,"context":%q,"expires_at":%q}]}`
					read := c.do(200, "GET", 1, bucket+"/keys/"+key, "").Header
					seen, expires := read.Get("X-Starling-Context"), read.Get("Starling-Expires-At")

					body := fmt.Sprintf(put, key, value, seen, expires)
					wantIn(t, c.do(200, "POST", 1, bucket+"/batch", body), `"status":204`)
				},
			}
			if mode == "map" {
				edits["patch"] = func(key string) { c.do(200, "PATCH", 1, bucket+"/keys/"+key, value) }
			}

			wantExpiring := func(key string, want bool) {
				at := c.do(200, "GET", 1, bucket+"/keys/"+key, "").Header.Get("Starling-Expires-At")
				if (at != "") != want {
					t.Errorf("%s/%s has the expiry time %q", mode, key, at)
				}
			}

			for key, edit := range edits {
				c.do(204, "PUT", 1, bucket+"/keys/chosen-"+key+"?ttl=1h", value)
				c.do(204, "PUT", 1, bucket+"/keys/"+key, value)
				edit(key)
				wantExpiring(key, true)
			}

			c.do(200, "PATCH", 1, bucket+"?confirm="+mode, `{"ttl":null}`)

			for key, edit := range edits {
				edit(key)
				wantExpiring(key, false)

				edit("chosen-" + key)
				wantExpiring("chosen-"+key, true)
			}
		}
	})
}

// Update must neither undo a renewal nor store a fragment of an expired map ("Editing a profile" in
// docs/build/maps.md).
func TestUpdateOfAMapThatIsAboutToExpire(t *testing.T) {
	simulate(t, 4, nil, func(t *testing.T, c *cluster) {
		c.declare("carts", `{"conflicts":"map","ttl":"30d"}`)

		for key, want := range map[string]string{
			"renewed": `{"milk":1,"note":"old cart","tea":1}`,
			"expired": `{"note":"new cart"}`,
		} {
			path := "/v1/buckets/carts/keys/" + key
			c.do(200, "PATCH", 1, path+"?ttl=1s", `{"milk":1}`)

			nonOwner := c.others(c.owners(1, "carts", key))[0]
			_, err := c.dial(nonOwner).Update(t.Context(), "carts", key, func(cart *client.Value) ([]byte, error) {
				if cart == nil {
					return []byte(`{"note":"new cart"}`), nil
				}

				if key == "renewed" {
					c.do(200, "PATCH", 1, path+"?ttl=1h", `{"tea":1}`)
				}
				time.Sleep(2 * time.Second) // of virtual time
				return []byte(`{"milk":1,"note":"old cart"}`), nil
			})

			noError(t, err)
			wantIn(t, c.do(200, "GET", 1, path, ""), want)
		}
	})
}
