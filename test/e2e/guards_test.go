package e2e

import (
	"fmt"
	"strings"
	"testing"

	"starling/internal/waittest"
)

// An edit is a patch or an increment, in the forms of a single request and of a batch.
type edit struct{ name, method, suffix, body, operation string }

var (
	patchEdit = edit{"patch", "PATCH", "", `{"n":1}`, `"op":"patch","patch":{"n":1}`}
	addEdit   = edit{"add", "POST", "/add", `{"delta":1}`, `"op":"add","delta":1`}
)

// batch returns a batch with e, which has the given further fields.
func (e edit) batch(key, fields string) string {
	return fmt.Sprintf(`{"operations":[{%s,"key":%q,%s}]}`, e.operation, key, fields)
}

func (c *cluster) expiryOf(key string) string {
	return c.do(200, "GET", 1, key, "").Header.Get("Starling-Expires-At")
}

// The guards are described in docs/build/conditions.md. With four nodes, one node must forward
// each key's requests.
func TestGuardsOfEdits(t *testing.T) {
	simulate(t, 4, []string{"STARLING_REDIS_DATABASES=linearizable"}, func(t *testing.T, c *cluster) {
		for _, mode := range []string{"linearizable", "map", "counter"} {
			c.declare(mode, `{"conflicts":"`+mode+`","ttl":"1h"}`)
		}

		for mode, e := range map[string]edit{"map": patchEdit, "counter": addEdit} {
			testEditRequiresItsKey(t, c, e)
			testInitialTTL(t, c, e)
			testGuardsAreRefused(t, c, mode, e)
			testBucketsTTLInAnEdit(t, c, mode, e)
			testBucketsTTLInAnEdit(t, c, "linearizable", e)
		}
		testPersistOutlastsAnEdit(t, c)
	})
}

const linearizableBucket = "/v1/buckets/linearizable"

func testEditRequiresItsKey(t *testing.T, c *cluster, e edit) {
	name := "required-" + e.name
	key, guarded := linearizableBucket+"/keys/"+name, e.batch(name, `"if_match":"*"`)

	c.do(412, e.method, 1, key+e.suffix, e.body, "If-Match", "*")
	wantIn(t, c.do(200, "POST", 2, linearizableBucket+"/batch", guarded), `"status":412`)
	c.do(200, "PATCH", 3, key, `{"n":null}`)
	c.do(404, "GET", 4, key, "")

	c.do(200, e.method, 1, key+e.suffix, e.body)
	c.do(200, e.method, 2, key+e.suffix, e.body, "If-Match", "*")
	wantIn(t, c.do(200, "POST", 3, linearizableBucket+"/batch", guarded), `"status":200`)
	wantIn(t, c.do(200, "POST", 4, linearizableBucket+"/batch", e.batch(name, `"if_none_match":"*"`)), `"status":412`)
}

func testInitialTTL(t *testing.T, c *cluster, e edit) {
	name := "initial-" + e.name
	key := linearizableBucket + "/keys/" + name
	wantIn(t, c.do(400, e.method, 1, key+e.suffix+"?ttl=1s&initial_ttl=1s", e.body), "cannot be used together")

	c.do(200, e.method, 1, key+e.suffix+"?initial_ttl=5s", e.body)
	first := c.expiryOf(key)
	for i := 1; i <= c.n; i++ {
		c.do(200, e.method, i, key+e.suffix+"?initial_ttl=1m", e.body)
		batched := c.do(200, "POST", i, linearizableBucket+"/batch", e.batch(name, `"initial_ttl":"1m"`))
		wantIn(t, batched, `"status":200`)
		if strings.Contains(string(batched.body), "expires_at") {
			t.Errorf("the result reports an expiry that the edit has not set: %s", batched.body)
		}
	}
	if got := c.expiryOf(key); got != first {
		t.Fatalf("%s: later edits have moved the expiry from %q to %q", e.name, first, got)
	}

	waittest.Eventually(t, "an edit starts the next window", func() bool {
		c.do(200, e.method, 2, key+e.suffix+"?initial_ttl=1m", e.body)

		// The first window may end between the edit and this read, which then finds no key.
		read, err := c.try("GET", 1, key, "")
		return err == nil && read.Header.Get("Starling-Expires-At") > first
	})
}

func testGuardsAreRefused(t *testing.T, c *cluster, mode string, e edit) {
	bucket := "/v1/buckets/" + mode
	key := bucket + "/keys/refused"
	for _, a := range []response{
		c.do(400, e.method, 1, key+e.suffix, e.body, "If-Match", "*"),
		c.do(400, e.method, 1, key+e.suffix+"?initial_ttl=1m", e.body),
		c.do(200, "POST", 1, bucket+"/batch", e.batch("refused", `"if_match":"*"`)),
		c.do(200, "POST", 1, bucket+"/batch", e.batch("refused", `"initial_ttl":"1m"`)),
	} {
		wantIn(t, a, "requires a bucket with conflicts=linearizable")
	}
	c.do(404, "GET", 1, key, "")
}

func testBucketsTTLInAnEdit(t *testing.T, c *cluster, mode string, e edit) {
	for i := 1; i <= c.n; i++ {
		key := fmt.Sprintf("/v1/buckets/%s/keys/default-%s-%d", mode, e.name, i)
		c.do(200, e.method, i, key+e.suffix, e.body)
		first := c.expiryOf(key)
		waittest.Eventually(t, "an edit renews the bucket's TTL", func() bool {
			c.do(200, e.method, i, key+e.suffix, e.body)
			return c.expiryOf(key) > first
		})

		c.do(200, e.method, i, key+e.suffix+"?ttl=1d", e.body)
		chosen := c.expiryOf(key)
		for j := 1; j <= c.n; j++ {
			c.do(200, e.method, j, key+e.suffix, e.body)
			if got := c.expiryOf(key); got != chosen {
				t.Errorf("%s: an edit at n%d has moved the expiry from %q to %q", key, j, chosen, got)
			}
		}
	}
}

func testPersistOutlastsAnEdit(t *testing.T, c *cluster) {
	const key = linearizableBucket + "/keys/stock"
	c.redis(1, "SET", "stock", "100")
	c.redis(1, "PERSIST", "stock")

	c.do(200, "POST", 2, key+"/add", `{"delta":-1}`)
	if got := c.expiryOf(key); got != "" {
		t.Errorf("after an increment, the persistent key expires at %s", got)
	}

	c.do(204, "PUT", 2, key, "100")
	if c.expiryOf(key) == "" {
		t.Error("after a put, the key lacks the bucket's TTL")
	}
}
