//go:build disks

package e2e

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
)

const (
	floodDiskBytes  = 512 << 20
	floodValueBytes = 256 << 10
	floodQuotaBytes = 64 << 20
)

// A flood that is three times as large as each disk fails no request of another bucket. Without the
// quota, the same flood fills the disks.
func TestFloodOnSmallDisks(t *testing.T) {
	c := newProcessCluster(t, 4, t.TempDir(), "STARLING_FREE_FLOOR_BYTES=64MiB")
	for i := 1; i <= c.n; i++ {
		d := &loopDisk{kind: "ext4", sectorBytes: "512", options: "defaults", size: fmt.Sprint(floodDiskBytes)}
		d.create(t, filepath.Join(c.home, fmt.Sprint("n", i)))
	}

	t.Cleanup(func() {
		c.showLogs()
		c.onEach("kill", c.others(nil)...)
	})
	c.run("up", fmt.Sprint(c.n))
	c.declare("flood", fmt.Sprintf(`{"max_bytes":%d}`, floodQuotaBytes))
	c.declare("other", `{"conflicts":"siblings"}`)

	flood, other := c.floodBesideOtherRequests("limited")
	t.Logf("with the quota, the flood got the statuses %v, and the other bucket %v", flood, other)
	t.Logf("the flooded bucket uses %d of %d bytes", c.awaitExactUse("flood"), floodQuotaBytes)

	if flood[http.StatusUnprocessableEntity] == 0 || len(flood) != 2 {
		t.Error("each write of the flood must succeed or exceed the quota")
	}
	if other[http.StatusOK] == 0 || other[http.StatusOK] != other[http.StatusNoContent] || len(other) != 2 {
		t.Error("each request of the other bucket must succeed")
	}

	c.setQuota("flood", "null")
	flood, other = c.floodBesideOtherRequests("unlimited")
	t.Logf("without the quota, the flood got the statuses %v, and the other bucket %v", flood, other)

	if other[http.StatusInsufficientStorage] == 0 {
		t.Error("the flood is too small to fill the disks")
	}
}

// statusCounts counts responses by their status, which is 0 for a request without a response.
type statusCounts struct {
	mu     sync.Mutex
	counts map[int]int
}

func (s *statusCounts) add(a response, err error) {
	status := 0
	if err == nil {
		status = a.StatusCode
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts[status]++
}

// floodBesideOtherRequests floods one bucket with incompressible values, while a client writes and
// reads another. It returns the number of responses with each status.
func (c *cluster) floodBesideOtherRequests(prefix string) (flood, other map[int]int) {
	floods, others := statusCounts{counts: map[int]int{}}, statusCounts{counts: map[int]int{}}
	var sent atomic.Int64
	isOver := func() bool { return sent.Load()*floodValueBytes > 3*floodDiskBytes }

	var clients sync.WaitGroup
	for i := range 2 * c.n {
		clients.Go(func() {
			value := make([]byte, floodValueBytes)
			for !isOver() {
				_, _ = rand.Read(value) // Read never fails.
				floods.add(c.try("PUT", 1+i%c.n, keyPath("flood", fmt.Sprint(prefix, sent.Add(1))), string(value)))
			}
		})
	}

	for n := 0; !isOver(); n++ {
		path := keyPath("other", fmt.Sprint(prefix, n))
		others.add(c.try("PUT", 1+n%c.n, path, kilobyte))
		others.add(c.try("GET", 1+n%c.n, path, ""))
	}

	clients.Wait()
	return floods.counts, others.counts
}
