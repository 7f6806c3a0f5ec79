package sim

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/client/admin"
	"starling/internal/skiptest"
	"starling/store/datatype"
)

// A rate limiter's counter expires between increments, so it gains a share with each of them. It
// must shrink at both sites while it is being written, but not while the link is down.
func TestBusyCounterIsTrimmedAtBothSites(t *testing.T) {
	settings := []string{"STARLING_ANTIENTROPY_INTERVAL=10s", "STARLING_TOMBSTONES_MIN_AGE=1h"}
	first := Options{Nodes: 3, Settings: settings}
	withSitesOf(t, first, Options{Nodes: 1, Settings: settings}, func(t *testing.T, a, b *site) {
		a.declare("b", `{"conflicts":"counter"}`)
		b.declare("b", `{"conflicts":"counter"}`)
		linkSites(a, b, "b")

		// incrementFor returns the size of the largest sibling at either site afterwards.
		incrementFor := func(d time.Duration) (bytes int) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(2 * time.Second) {
				a.awaitStatus(200, 1, "POST", "/v1/buckets/b/keys/k/add?ttl=1s", `{"delta":1}`)
			}

			for _, s := range []*site{a, b} {
				for _, r := range must(admin.New(s.api).Explain(t.Context(), "b", "k")).Replicas {
					for _, sibling := range r.Siblings {
						bytes = max(bytes, sibling.Bytes)
					}
				}
			}
			return bytes
		}

		// The simulated clock starts at midnight, so rounds begin after three and six minutes.
		setReachable(false, a, b)
		early := incrementFor(2 * time.Minute)
		blocked := incrementFor(2 * time.Minute)
		setReachable(true, a, b)
		trimmed := incrementFor(3 * time.Minute)

		if blocked < early*3/2 || trimmed > early {
			t.Errorf("the counter had %d and %d bytes during the outage, and %d after it", early, blocked, trimmed)
		}
	})
}

// The last of three nodes cannot settle. Health warns long before it has to reject edits.
func TestHealthWarnsOfUnsettledEdits(t *testing.T) {
	skiptest.Slow(t)

	synctest.Test(t, func(t *testing.T) {
		s, stop := newSite(t, Options{Nodes: 3})
		defer stop()
		s.declare("b", `{"conflicts":"counter"}`)
		isReported := func() bool {
			return strings.Contains(string(s.request(1, "GET", "/metrics", "").Body), `"EditsUnsettled"`)
		}

		s.Stop(2)
		s.Stop(3)
		for i := range datatype.MaxNotes / 8 {
			r := s.request(1, "POST", "/v1/buckets/b/keys/k/add?consistency=one", `{"delta":1}`,
				"Idempotency-Key", fmt.Sprint("edit-", i), "Idempotency-Age", "0")
			if r.Status != 200 {
				t.Fatal(r)
			}
		}
		s.await("the warning", func() error { return errorUnless(isReported()) })

		s.Start(2)
		s.await("the end of the warning", func() error { return errorUnless(!isReported()) })
	})
}
