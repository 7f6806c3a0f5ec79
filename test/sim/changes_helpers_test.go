package sim

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/internal/waittest"
)

// withoutRepair disables everything that could deliver a change by copying it to another replica.
var withoutRepair = []string{
	"STARLING_HINTS_ENABLED=false", "STARLING_ANTIENTROPY_ENABLED=false", "STARLING_READ_REPAIR_ENABLED=false",
}

const fewPartitions = "STARLING_PARTITIONS=16"

var fullSize = flag.Bool("full-size", false,
	"run the tests of feeds and maps with realistic numbers of keys, edits and hours")

// sized returns full if the flag -full-size is set, and quick otherwise.
func sized[T any](quick, full T) T {
	if *fullSize {
		return full
	}
	return quick
}

// cacheForManyKeys returns the cache setting for a test that writes many keys under -full-size. The
// usual cache of a simulated node has memtables of 128 KiB, and with those, a million keys take
// hours of compactions.
func cacheForManyKeys() string { return "STARLING_CACHE_BYTES=" + sized("1MiB", "256MiB") }

// withFeed runs a test on a cluster whose bucket b has a change feed.
func withFeed(t *testing.T, nodes int, test func(c *Cluster), settings ...string) {
	withCluster(t, nodes, func(c *Cluster) {
		c.declare("b", `{"changes":"1h"}`)
		test(c)
	}, append([]string{fewPartitions}, settings...)...)
}

func (c *Cluster) declare(bucket, properties string) {
	c.t.Helper()
	c.awaitStatus(200, 1, "PUT", "/v1/buckets/"+bucket+"?confirm="+bucket, properties)
}

func (c *Cluster) putKey(i int, key, query, value string) {
	c.t.Helper()
	c.awaitStatus(204, i, "PUT", "/v1/buckets/b/keys/"+key+query, value)
}

// putKeys writes the keys key-0 to key-(n-1) of bucket b to all of their replicas.
func (c *Cluster) putKeys(n int, value string) (want map[string]string) {
	c.t.Helper()
	want = map[string]string{}
	var ops []map[string]string
	for i := range n {
		want[fmt.Sprint("key-", i)] = value
		ops = append(ops, map[string]string{"op": "put", "key": fmt.Sprint("key-", i), "value": value})
	}

	for ops := range slices.Chunk(ops, max(1, min(100, 1<<20/len(value)))) {
		body, _ := json.Marshal(map[string]any{"operations": ops})
		a := c.request(1, "POST", "/v1/buckets/b/batch?consistency=all",
			string(body), "Content-Type", "application/json")
		if a.Status != http.StatusOK {
			c.t.Fatalf("batch: %d %s", a.Status, a.Body)
		}
	}

	return want
}

// healAfterDeadlines ends a network partition once the requests that it holds up can no longer take
// effect.
func (c *Cluster) healAfterDeadlines() {
	time.Sleep(10 * time.Second)
	c.net.heal()
}

// reconnect is like rejoin for a cluster of three nodes, but also waits until each can read from
// the others.
func (c *Cluster) reconnect() {
	c.t.Helper()
	c.rejoin()
	for i := 1; i <= 3; i++ {
		c.awaitStatus(404, i, "GET", "/v1/buckets/probe/keys/k?consistency=all&sloppy=false", "")
	}
}

// changeMember asks node i to remove a member or to make it leave.
func (c *Cluster) changeMember(i int, action string, member int) {
	c.t.Helper()
	c.await(fmt.Sprintf("n%d to %s", member, action), func() error {
		a := c.request(i, "POST", "/v1/cluster/"+action, fmt.Sprintf(`{"node":"%v"}`, c.member(member).node.ID()))
		if a.Status != http.StatusAccepted {
			return fmt.Errorf("%d %s", a.Status, a.Body)
		}
		return nil
	})
}

// awaitTransfers waits until node i reports that no partition is moving.
func (c *Cluster) awaitTransfers(i int) {
	c.t.Helper()
	c.await("the transfers to finish", func() error { return c.checkNoTransfersAt(i) })
}

// loseNode destroys a node, and waits until the others have restored its replicas. Node i makes the
// change.
func (c *Cluster) loseNode(i, lost int) {
	c.t.Helper()
	c.Kill(lost)
	c.changeMember(i, "remove", lost)
	c.awaitTransfers(i)
}

// keyOwnedBy returns a key of bucket b for which isWanted accepts the numbers of the owners.
func (c *Cluster) keyOwnedBy(isWanted func(owners []int) bool) string {
	c.t.Helper()
	for n := 0; ; n++ {
		var doc admin.Explanation
		if err := c.getJSON(1, fmt.Sprint("/v1/explain/b/k", n), &doc); err != nil || n == 1000 {
			c.t.Fatalf("no suitable key: %v", err)
		}

		var owners []int
		for _, r := range doc.Replicas {
			if r.Role == "owner" {
				owners = append(owners, int(r.Node[1]-'0'))
			}
		}

		if isWanted(owners) {
			return fmt.Sprint("k", n)
		}
	}
}

// feedState holds the events that a feedReader has received.
type feedState struct {
	// values mirrors the bucket, and events lists the puts as "key=value" and the deletes as "key".
	values map[string]string
	events []string
	// expired lists the keys of the deletes that were marked as expired.
	expired []string
	// checkpoint is the last checkpoint, and batch is the largest number of events before one.
	checkpoint client.Checkpoint
	batch      int
	// status is 0 while the stream is open. It is then the status of the error that ended the
	// stream, or 200.
	status int
	detail string
}

// feedReader reads a change feed from one node at a time, without the retries of the Go client.
type feedReader struct {
	c    *Cluster
	path string
	stop func()
	// stopAfter, unless 0, ends the stream at the first checkpoint after this many events.
	stopAfter int

	mu    sync.Mutex
	state feedState
}

// follow starts a reader at node i. query may hold since and prefix.
func (c *Cluster) follow(i int, bucket, query string) *feedReader {
	r := c.newFeedReader(bucket, query)
	r.connect(i)
	return r
}

func (c *Cluster) newFeedReader(bucket, query string) *feedReader {
	r := &feedReader{
		c:     c,
		path:  "/v1/buckets/" + bucket + "/changes?" + query,
		stop:  func() {},
		state: feedState{values: map[string]string{}},
	}

	c.t.Cleanup(func() { r.stop() })
	return r
}

func (r *feedReader) read() feedState {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.state
	s.values = maps.Clone(s.values)
	s.events = slices.Clone(s.events)
	return s
}

// connect resumes the reader at node i, and waits for the first checkpoint or an error.
func (r *feedReader) connect(i int) {
	r.stop()
	path := r.path
	if cursor := r.state.checkpoint.Cursor; cursor != "" {
		path = strings.Replace(path, "since=now", "", 1) + "&since=" + cursor
	}

	r.state.status = 0
	r.state.checkpoint.Through = client.Time{}
	ctx, cancel := context.WithCancel(context.Background())
	started, done := make(chan struct{}), make(chan struct{})
	r.stop = func() { cancel(); <-done }

	go func() {
		defer close(done)
		markStarted := sync.OnceFunc(func() { close(started) })
		defer markStarted()
		status, detail := r.receive(ctx, r.c.URL(i)+strings.Replace(path, "?&", "?", 1), markStarted)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.state.status, r.state.detail = status, detail
	}()
	<-started
}

// receive applies the events of one response, and returns the status with which it ended.
func (r *feedReader) receive(ctx context.Context, url string, onCheckpoint func()) (status int, detail string) {
	req, _ := http.NewRequestWithContext(ctx, "GET", url, nil)
	resp, err := r.c.Client().Do(req)
	if err != nil {
		return http.StatusBadGateway, err.Error()
	}
	defer func() { _ = resp.Body.Close() }()

	if resp.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(resp.Body)
		return resp.StatusCode, string(body)
	}

	for events, batch := json.NewDecoder(resp.Body), 0; ; {
		var e client.FeedEventDocument
		if err := events.Decode(&e); err != nil {
			return http.StatusOK, err.Error()
		}
		if e.Type == client.FeedError {
			return e.Error.Status, e.Error.Detail
		}

		r.mu.Lock()
		switch s := &r.state; e.Type {
		case client.FeedPut:
			var values []string
			for _, sibling := range e.Siblings {
				values = append(values, sibling.Value)
			}

			slices.Sort(values)
			if e.SiblingDocument != nil {
				values = []string{e.Value}
			}

			s.values[e.Key] = strings.Join(values, "+")
			s.events = append(s.events, e.Key+"="+s.values[e.Key])
			batch = batch + 1
		case client.FeedDelete:
			if e.Expired {
				s.expired = append(s.expired, e.Key)
			}
			delete(s.values, e.Key)
			s.events = append(s.events, e.Key)
			batch = batch + 1
		case client.FeedCheckpoint:
			s.checkpoint, s.batch, batch = *e.Checkpoint, max(s.batch, batch), 0
			onCheckpoint()
		}

		isDone := r.stopAfter > 0 && len(r.state.events) >= r.stopAfter && e.Type == client.FeedCheckpoint
		r.mu.Unlock()

		if isDone {
			return http.StatusOK, "stopped"
		}
	}
}

// await waits until the reader's state satisfies a condition. The stream must stay open until then.
func (r *feedReader) await(description string, isMet func(feedState) bool) (s feedState) {
	r.c.t.Helper()
	waittest.NoError(r.c.t, description, func() error {
		s = r.read()
		switch {
		case isMet(s):
			return nil
		case s.status != 0:
			r.c.t.Fatalf("waiting for %s, the stream ended with %d: %s", description, s.status, s.detail)
		}
		return fmt.Errorf("the reader has %.300s and %+v", fmt.Sprint(s.events), s.checkpoint)
	}, waittest.Within(2*time.Minute), waittest.Every(100*time.Millisecond))

	return s
}

// catchUp waits for a checkpoint that covers all writes so far.
func (r *feedReader) catchUp() feedState {
	r.c.t.Helper()
	now := time.Now()
	return r.await("the reader to catch up", func(s feedState) bool { return s.checkpoint.Through.After(now) })
}

// wantEvents catches up, and checks all events that the reader has received.
func (r *feedReader) wantEvents(want ...string) {
	r.c.t.Helper()
	if s := r.catchUp(); !slices.Equal(s.events, want) {
		r.c.t.Fatalf("the reader has %d events, %.300s, want %q", len(s.events), fmt.Sprint(s.events), want)
	}
}

func (r *feedReader) awaitValues(want map[string]string) feedState {
	r.c.t.Helper()
	return r.await(fmt.Sprintf("the mirror to be %.200s", fmt.Sprint(want)), func(s feedState) bool {
		return maps.Equal(s.values, want)
	})
}

// wantEnd waits until the stream has ended, and checks the error.
func (r *feedReader) wantEnd(status int, detail string) {
	r.c.t.Helper()
	s := r.await("the stream to end", func(s feedState) bool { return s.status != 0 })
	if s.status != status || !strings.Contains(s.detail, detail) {
		r.c.t.Fatalf("the stream ended with %d: %s; want %d: %s", s.status, s.detail, status, detail)
	}
}

// takeCursor returns a reader that has started at the end of bucket b's feed and is now away.
func (c *Cluster) takeCursor() *feedReader {
	c.t.Helper()
	r := c.follow(1, "b", "since=now")
	r.catchUp()
	r.stop()
	return r
}
