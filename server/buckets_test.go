package server

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/object"
	"starling/store/version"
)

// names returns the stored names of the buckets for which a node has rows.
func (p *proc) bucketNames() (names []string) {
	p.t.Helper()
	for part := range uint32(p.partitions()) {
		for name, err := range p.store.Buckets(part) {
			if err != nil {
				p.t.Fatal(err)
			}
			names = append(names, name)
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// A dropped bucket is immediately empty on all nodes, even before its keys are deleted. The
// deletion does not affect the next incarnation or other buckets.
func TestDroppedBucketIsEmptyOnAllNodes(t *testing.T) {
	skiptest.Slow(t)

	t.Parallel()
	nodes := form(t, 3, "STARLING_PARTITIONS=16")
	const keys = 200
	for i := range keys {
		for _, b := range []string{"b", "other"} {
			status, text := nodes[i%3].request("PUT",
				fmt.Sprintf("/v1/buckets/%s/keys/k%d?consistency=all", b, i), "old")
			if status != 204 {
				t.Fatal(status, text)
			}
		}
	}

	if status, text := nodes[1].request("DELETE", "/v1/buckets/b?confirm=b", ""); status != 204 {
		t.Fatal(status, text)
	}

	for i := range keys {
		at := nodes[i%3]
		for _, level := range []string{"one", "quorum", "all"} {
			status, text := at.request("GET", fmt.Sprintf("/v1/buckets/b/keys/k%d?consistency=%s", i, level), "")
			if status != 404 {
				t.Fatalf("at %s: %d %s", level, status, text)
			}
		}

		status, text := at.request("PUT", fmt.Sprintf("/v1/buckets/b/keys/k%d?consistency=all", i), "new")
		if status != 204 {
			t.Fatal(status, text)
		}
	}

	for _, p := range nodes {
		waittest.Eventually(t, "the old keys are deleted", func() bool {
			return slices.Equal(p.bucketNames(), []string{"b~1", "other"})
		})
		waittest.Eventually(t, "the keys to be counted", func() bool {
			_, metrics := p.request("GET", "/metrics", "")
			return strings.Contains(metrics, fmt.Sprintf("\nstarling_bucket_rows_dropped_total %d\n", keys))
		})
	}

	waittest.Eventually(t, "the copies are equal", func() bool {
		for part := range uint32(16) {
			root, err := nodes[0].store.Root(part)
			for _, p := range nodes[1:] {
				other, bad := p.store.Root(part)
				if err != nil || bad != nil || other != root {
					return false
				}
			}
		}

		return true
	})

	for i := range keys {
		for b, want := range map[string]string{"b": "new", "other": "old"} {
			status, text := nodes[i%3].request("GET", fmt.Sprintf("/v1/buckets/%s/keys/k%d", b, i), "")
			if status != 200 || text != want {
				t.Fatalf("GET %s/k%d returned %d %s, want 200 %s", b, i, status, text, want)
			}
		}
	}

	// All nodes have the new properties once the request returns.
	status, text := nodes[2].request("PUT", "/v1/buckets/b?confirm=b", `{"max_value_bytes":3}`)
	if status != 200 || strings.Contains(text, "pending") {
		t.Fatal(status, text)
	}

	for _, p := range nodes {
		if status, text := p.request("PUT", "/v1/buckets/b/keys/k", "four"); status != 413 {
			t.Errorf("a PUT of 4 bytes through %s returned %d %s, want 413", p.cfg.Name, status, text)
		}
	}
}

// An owner that was down during a join may return as a former owner, with the only replica of a
// write that it acknowledged with w=1.
func TestDeclarationFindsAKeyOnAFormerOwner(t *testing.T) {
	t.Parallel()
	nodes := form(t, 4, "STARLING_PARTITIONS=8")
	ref := object.Ref{Partition: uint32(ring.Partition("b", "k", 8)), Bucket: "b", Key: "k"}

	var former *proc
	waittest.Eventually(t, "a node does not store the partition", func() bool {
		for _, former = range nodes {
			if pl := former.local.View().Placement(int(ref.Partition)); !pl.IsReplica(former.id) {
				return true
			}
		}
		return false
	})

	if status, text := former.request("PUT", "/v1/buckets/other/keys/k?consistency=all", "v"); status != 204 {
		t.Fatal(status, text)
	}

	source := object.Ref{Partition: uint32(ring.Partition("other", "k", 8)), Bucket: "other", Key: "k"}
	for _, p := range nodes {
		o, err := p.store.Get(source)
		if err == nil {
			_, err = former.store.Merge(ref, o)
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	for name, want := range map[string]int{"b": 409, "empty": 200} {
		if status, text := nodes[0].request("PUT", "/v1/buckets/"+name, `{"partition_delimiter":"/"}`); status != want {
			t.Errorf("bucket %s: got %d %s, want %d", name, status, text, want)
		}
	}
}

// With a member down, a listing of the bucket could ask only a quorum, and miss such a key.
func TestTableDoesNotReplaceAKeyThatOneLiveOwnerHas(t *testing.T) {
	t.Parallel()
	nodes := form(t, 4, "STARLING_PARTITIONS=8")
	nodes[0].insist("PUT", "/v1/buckets/other/keys/k?consistency=all", "v")

	var value object.Object
	for _, p := range nodes {
		o, _ := p.store.Get(object.Ref{Partition: uint32(ring.Partition("other", "k", 8)), Bucket: "other", Key: "k"})
		value = object.Merge(value, o)
	}
	nodes[3].shut()

	const table = `{"conflicts":"linearizable","partition_delimiter":"/","table":{"AttributeDefinitions":` +
		`[{"AttributeName":"id","AttributeType":"S"}],"KeySchema":[{"AttributeName":"id","KeyType":"HASH"}]}}`
	for i, numTried := 0, 0; numTried < 4; i++ {
		ref := object.Ref{Bucket: fmt.Sprint("table", i), Key: "k"}
		ref.Partition = uint32(ring.Partition(ref.Bucket, ref.Key, 8))
		if nodes[0].local.View().Placement(int(ref.Partition)).IsReplica(nodes[3].id) {
			continue
		}

		numTried++
		if _, err := nodes[1+numTried%2].store.Merge(ref, value); err != nil {
			t.Fatal(err)
		}

		var text string
		waittest.Eventually(t, "the declaration to reach a majority", func() bool {
			var status int
			status, text = nodes[0].request("PUT", "/v1/buckets/"+ref.Bucket, table)
			return status < 500
		})
		wantAll(t, text, "has keys")
	}
}

// Requests succeed during a drop, in either the old or the new incarnation. A value written before
// an acknowledged drop is never read after it.
func TestRequestsSucceedDuringBucketDrop(t *testing.T) {
	// Not in parallel: a member that other tests starve for a second is rightly reported as
	// pending.
	nodes := form(t, 3, "STARLING_PARTITIONS=8")
	const drops, clients = 8, 4
	var dropped atomic.Int64 // the number of acknowledged drops
	stop := make(chan struct{})
	var busy sync.WaitGroup

	for c := range clients {
		busy.Go(func() {
			for i := c; ; i++ {
				select {
				case <-stop:
					return
				default:
				}

				before := dropped.Load()
				path := fmt.Sprintf("/v1/buckets/b/keys/k%d", i%20)
				if status, text := nodes[i%3].request("PUT", path, fmt.Sprint(before)); status != 204 && status != 409 {
					t.Errorf("put: %d %s", status, text)
				}

				since := dropped.Load()
				status, text := nodes[(i+1)%3].request("GET", path, "")
				for _, value := range values(status, text) {
					if n, err := strconv.ParseInt(value, 10, 64); err != nil || n+1 < since {
						// The value's put started before the second-to-last drop.
						t.Errorf("get after %d drops: %d %s", since, status, text)
					}
				}
			}
		})
	}

	for range drops {
		time.Sleep(100 * time.Millisecond)
		if status, text := nodes[0].request("DELETE", "/v1/buckets/b?confirm=b", ""); status != 204 {
			t.Errorf("drop: %d %s", status, text)
		}
		dropped.Add(1)
	}

	close(stop)
	busy.Wait()
	for _, p := range nodes {
		waittest.Eventually(t, "the old keys are deleted", func() bool {
			names := p.bucketNames()
			return len(names) == 0 || slices.Equal(names, []string{bucket.StoredName("b", drops)})
		})
	}
}

// values returns the values in a read's response.
func values(status int, text string) (all []string) {
	switch status {
	case 404:
		return nil
	case 200:
		return []string{text}
	case 300:
		var doc struct{ Siblings []struct{ Value string } }
		if json.Unmarshal([]byte(text), &doc) == nil && len(doc.Siblings) > 0 {
			for _, s := range doc.Siblings {
				all = append(all, s.Value)
			}
			return all
		}
	}

	return []string{"an answer that should not be"}
}

// A node that was down during a drop learns of it from the peers that it contacts at startup,
// before it serves requests or starts gossiping.
func TestRestartedNodeLearnsOfDropBeforeServing(t *testing.T) {
	nodes := form(t, 3, "STARLING_PARTITIONS=8")
	dir := nodes[1].cfg.DataDir
	if status, text := nodes[1].request("PUT", "/v1/buckets/b/keys/k?consistency=all", "old"); status != 204 {
		t.Fatal(status, text)
	}

	nodes[1].shut()
	status, text := nodes[0].request("DELETE", "/v1/buckets/b?confirm=b", "")
	if status != 200 || !strings.Contains(text, `"pending":["n2"]`) {
		t.Fatal(status, text)
	}

	back, err := New(Options{Config: configure(t, dir, "n2")})
	if err != nil {
		t.Fatal(err)
	}

	defer func() {
		if err := back.close(); err != nil {
			t.Error(err)
		}
	}()

	if m, err := back.loadMap(); err != nil || m.Buckets != nil {
		t.Fatalf("the saved map has %v, %v", m.Buckets, err)
	}

	g, err := back.enterCluster(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = g.Close() }()

	if !back.local.IsDropped("b") {
		t.Error("the node serves a dropped bucket")
	}
	if m, err := back.loadMap(); err != nil || !m.Buckets.IsDropped("b") {
		t.Errorf("the saved map has %v, %v", m.Buckets, err)
	}
}

// A change of one property must not reset the others (scylladb/scylladb#5048), and no change may
// reveal a value that was overwritten or has expired.
func TestChangeOfPropertiesRevealsNoOldValue(t *testing.T) {
	t.Parallel()
	n := form(t, 1)[0]

	want := func(method, path, body string, status int, text string) {
		t.Helper()
		if code, got := n.request(method, "/v1/buckets/"+path, body); code != status || !strings.Contains(got, text) {
			t.Errorf("%s %s %s: got %d %s, want %d %s", method, path, body, code, got, status, text)
		}
	}

	want("PATCH", "s", `{"conflicts":"lww","ttl":"1h"}`, 200, `"declared":true`)
	n.mustPut("/v1/buckets/s/keys/ada", "signed-in")
	n.mustPut("/v1/buckets/s/keys/ada", "signed-out")

	want("PATCH", "s", `{"w":1}`, 400, "confirm")
	want("PATCH", "s?confirm=s", `{"w":1}`, 200, `"ttl":"1h"`)
	want("PATCH", "s?confirm=s", `{"ttl":null}`, 200, `"w":1,"sloppy":true,"ttl":null`)
	want("PATCH", "s?confirm=s", `{"multi":"batch"}`, 400, "Redis")
	want("PATCH", "s?confirm=s", `{"conflicts":null}`, 409, "would reveal")
	want("PUT", "s?confirm=s", `{"ttl":"2h"}`, 409, "would reveal")
	want("PUT", "scores", `{"conflicts":"max"}`, 400, "must be one of siblings")
	want("PATCH", "s?confirm=s", `{"conflicts":"min"}`, 400, "must be one of siblings")
	want("GET", "s/keys/ada", "", 200, "signed-out")

	// In a map, the live value would renew the expired value.
	ref := object.Ref{Bucket: "m", Key: "k", Partition: uint32(ring.Partition("m", "k", n.partitions()))}
	expired, live := version.Dot{Actor: 1, Seq: 2}, version.Dot{Actor: 2, Seq: 2}
	_, err := n.store.Merge(ref, object.Object{
		Vector: version.Vector{}.With(expired).With(live),
		Siblings: []object.Sibling{
			{Dot: expired, Value: []byte(`{"a":100}`), ModifiedMS: 1, ExpiresMS: 3},
			{Dot: live, Value: []byte(`{"b":5}`), ModifiedMS: 2},
		},
	})
	if err != nil {
		t.Fatal(err)
	}

	want("PATCH", "m?confirm=m", `{"conflicts":"map"}`, 409, "expired value")
	n.mustPut("/v1/buckets/m/keys/k", `{"b":5}`)
	want("PATCH", "m?confirm=m", `{"conflicts":"map"}`, 200, "map")
	want("GET", "m/keys/k", "", 200, `{"b":5}`)
}
