package sim

import (
	"flag"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/client/admin"

	"starling/internal/skiptest"
)

var normalOperationTime = flag.Duration("ordinary", 3*time.Minute,
	"the duration of TestNormalOperationReportsNoFaults, in virtual time")

func getDocument[T any](c *Cluster, i int, path string) (doc T) {
	c.t.Helper()
	if err := c.getJSON(i, path, &doc); err != nil {
		c.t.Fatal(err)
	}
	return doc
}

var findingSeries = regexp.MustCompile(
	`(?m)^starling_finding\{finding="(\w+)",severity="(?:critical|warning|planned)",subject="(.*)"\}`,
)

// wantFindings compares a node's metrics and then its health response with the given findings,
// worst first. Notes are ignored.
func (c *Cluster) wantFindings(i int, want ...string) {
	c.t.Helper()
	var exposed, responded []string
	for _, m := range findingSeries.FindAllStringSubmatch(string(c.request(i, "GET", "/metrics", "").Body), -1) {
		exposed = append(exposed, strings.TrimSpace(m[1]+" "+m[2]))
	}

	for _, f := range getDocument[admin.Health](c, i, "/v1/health").Findings {
		if f.Severity != admin.Note {
			responded = append(responded, strings.TrimSpace(f.Name+" "+f.Subject))
		}
	}

	if !slices.Equal(responded, want) || !slices.Equal(exposed, slices.Sorted(slices.Values(want))) {
		c.t.Errorf("n%d answers %q and exposes %q, want %q", i, responded, exposed, want)
	}
}

// A fault is diagnosed within 15 s, even without client traffic or health requests.
func TestFaultsAreDiagnosed(t *testing.T) {
	skiptest.Slow(t)

	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 4})
		defer c.StopAll()

		cut := func(others ...int) {
			for _, i := range others {
				c.net.cut(link{ip(3), ip(i)}, link{ip(i), ip(3)})
			}
		}

		restart := func(settings ...string) { c.Stop(3); c.Start(3, settings...) }
		start := func() { c.Start(3) }
		var own *vfs.MemFS
		older := c.members[3].disk.CrashClone(vfs.CrashCloneCfg{})

		for _, f := range []struct {
			want           []string
			inject, repair func()
			safe           bool // whether n2 is safe to stop
		}{
			{[]string{"NodeDown n3"}, func() { c.Kill(3) }, start, false},
			{[]string{"NodeStopped n3"}, func() { c.Stop(3) }, start, false},
			{
				[]string{"NodeSlow n3"},
				func() { restart("STARLING_TEST_REPLICA_DELAY=300ms") },
				func() { restart() },
				false,
			},
			{
				[]string{"NodeSlow n3"},
				func() { restart("STARLING_TEST_REPLICA_DELAY=5s") },
				func() { restart() },
				false,
			},
			{[]string{"ClockSkew n3"}, func() { restart("STARLING_TEST_CLOCK_OFFSET=5m") }, func() {}, true},
			{
				[]string{"PeerUnreachable n1,n3", "ClockSkew n3"},
				func() { cut(1) },
				func() { c.net.heal(); restart() },
				false,
			},
			{[]string{"NodeDown n3"}, func() { cut(1, 2, 4) }, func() {
				c.wantFindings(3, "NodeIsolated n3")
				if s := getDocument[admin.Safety](c, 3, "/v1/cluster/safe-to-stop?node=n2"); s.Safe {
					t.Errorf("n3 reports n2 as down, although n2 is serving: %+v", s)
				}
				c.net.heal()
			}, false},
			{
				[]string{"PartitionsWithoutQuorum", "NodeDown n4", "NodeStopped n3"},
				func() { c.Stop(3); c.Kill(4) },
				func() { start(); c.Start(4) },
				false,
			},
			{
				[]string{"DataDirectoryOutdated n3"},
				func() { c.Stop(3); own = c.members[3].disk; c.start(3, older) },
				func() {},
				false,
			},
			{
				[]string{"DataDirectoryLost n3"},
				func() { c.start(3, vfs.NewCrashableMem(), "STARLING_JOIN=") },
				func() { c.Stop(3); c.start(3, own) },
				false,
			},
			{nil, func() {}, func() {}, true},
		} {
			f.inject()
			time.Sleep(15 * time.Second)
			c.wantFindings(1, f.want...)
			c.wantFindings(2, f.want...)

			s := getDocument[admin.Safety](c, 1, "/v1/cluster/safe-to-stop?node=n2")
			if s.Safe != f.safe || len(s.Findings) < len(f.want) {
				t.Errorf("with the findings %q, safe-to-stop returned %+v, want those findings and safe=%v",
					f.want, s, f.safe)
			}

			f.repair()
			time.Sleep(5 * time.Second)
		}
	})
}

// messages counts log lines by their message.
type messages struct {
	mu    sync.Mutex
	times map[string]int
}

var messageOfLine = regexp.MustCompile(`msg=.* node=\d+`)

func (m *messages) Write(line []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.times[string(messageOfLine.Find(line))]++
	return len(line), nil
}

func (m *messages) take() (times map[string]int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	times, m.times = m.times, map[string]int{}
	return times
}

// Keys are written, expire and are deleted, and each day all nodes are restarted, one joins
// and one leaves. No node ever finds a fault, and so no alert can fire.
func TestNormalOperationReportsNoFaults(t *testing.T) {
	skiptest.Slow(t)

	synctest.Test(t, func(t *testing.T) {
		const nodes = 3
		day := min(*normalOperationTime, 24*time.Hour)
		log := &messages{times: map[string]int{}}
		c := New(t, Options{
			Nodes:    nodes,
			Settings: []string{fmt.Sprint("STARLING_TOMBSTONES_MIN_AGE=", day/24)},
			Log:      func(i int) *slog.Logger { return slog.New(slog.NewTextHandler(log, nil)).With("node", i) },
		})
		defer c.StopAll()

		key := 0
		work := func(d time.Duration, check func()) {
			for end := time.Now().Add(d); time.Now().Before(end); key++ {
				for _, r := range [][3]string{
					{"PUT", "jobs/keys/%d", "x"},
					{"DELETE", "jobs/keys/%d"},
					{"PUT", "sessions/keys/%d?ttl=10s", "x"},
				} {
					if a := c.request(1+key%nodes, r[0], "/v1/buckets/"+fmt.Sprintf(r[1], key), r[2]); a.Status != 204 {
						t.Fatalf("the request %s returned %d %s, want 204", r, a.Status, a.Body)
					}
				}

				time.Sleep(max(day/2880, time.Second))
				check()
			}
		}

		for range *normalOperationTime / day {
			for i := 1; i <= nodes; i++ {
				c.await("it is safe to stop the node", func() error {
					if s := getDocument[admin.Safety](c, i, "/v1/cluster/safe-to-stop"); !s.Safe {
						return fmt.Errorf("%+v", s)
					}
					return nil
				})
				c.Stop(i)
				time.Sleep(5 * time.Second)
				c.Start(i)
			}

			c.Add()
			work(day/4, func() {})
			extra := len(c.members) - 1
			if a := c.request(extra, "POST", "/v1/cluster/leave", ""); a.Status != 202 {
				t.Fatalf("leave: %d %s", a.Status, a.Body)
			}

			work(day/4, func() {})
			<-c.members[extra].done
			log.take()

			work(day/2, func() {
				if doc := getDocument[admin.Convergence](c, 1, "/v1/convergence?pairs=false"); !doc.Converged {
					t.Fatalf("not converged while keys are purged: %+v", doc)
				}
			})

			for message, times := range log.take() {
				if times > 1 {
					t.Errorf("logged %d times: %s", times, message)
				}
			}

			for i := 1; i <= nodes; i++ {
				c.wantNoFaultEvents(i, fmt.Sprint("n", extra))
			}
		}
	})
}

// wantNoFaultEvents checks that node i has recorded no fault, and no longer reports the member that
// left.
func (c *Cluster) wantNoFaultEvents(i int, left string) {
	c.t.Helper()
	c.wantFindings(i)
	notes := fmt.Sprint(getDocument[admin.Health](c, i, "/v1/health").Findings)
	if strings.Contains(notes, "SettingsDiffer") {
		c.t.Errorf("the nodes differ only in their addresses, but n%d finds %s", i, notes)
	}

	events := fmt.Sprint(getDocument[admin.Events](c, i, "/v1/events"))
	for text, want := range map[string]bool{
		" fault ":                    false,
		"n1 was stopped":             true,
		left + " has joined":         true,
		"told " + left + " to leave": true,
		left + " is no longer":       true,
	} {
		if strings.Contains(events, text) != want {
			c.t.Errorf("the events of n%d should have %q: %v, but are %s", i, text, want, events)
		}
	}

	metrics := string(c.request(i, "GET", "/metrics", "").Body)
	for text, want := range map[string]bool{
		`peer="` + left + `"`: false, "\nstarling_store_purged_total 0\n": false,
		`starling_quorum_failures_total{op="put",reason="timeout"} 0`:                         true,
		`starling_http_requests_total{code="503",consistency="quorum",op="get"} 0`:            true,
		fmt.Sprintf(`starling_hint_deliveries_total{peer="n%d",result="delivered"} 0`, i%3+1): true,
	} {
		if strings.Contains(metrics, text) != want {
			c.t.Errorf("the metrics of n%d should have %q: %v", i, text, want)
		}
	}

	writes := getDocument[admin.History](c, i, "/v1/history").Cluster.Writes
	if !slices.ContainsFunc(writes, func(w *float64) bool { return w != nil && *w > 0 }) {
		c.t.Errorf("the history of n%d has no writes", i)
	}
}

// One node that is down can use only a part of the space for hints. The warning comes
// before that part is full.
func TestHintSpaceWarnsBeforeHintsAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 3, Settings: []string{"STARLING_HINTS_MAX_BYTES=200KiB"}})
		defer c.StopAll()

		c.Kill(3)
		for key := range 8 {
			a := c.request(1, "PUT", fmt.Sprint("/v1/buckets/b/keys/", key), strings.Repeat("v", 10<<10))
			if a.Status != 204 {
				t.Fatalf("the put of key %d returned %d %s, want 204", key, a.Status, a.Body)
			}
		}

		time.Sleep(5 * time.Second)
		c.wantFindings(2, "NodeDown n3", "HintSpaceLow n1")
	})
}

// Puts succeed beyond the limit of hints, and health reports the dropped hints until the
// returning owner has every key.
func TestPutsSucceedWhileHintsAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 3, Settings: []string{"STARLING_HINTS_MAX_BYTES=200KiB"}})
		defer c.StopAll()

		c.Kill(3)
		const keys = 40
		for key := range keys {
			a := c.request(1, "PUT", fmt.Sprint("/v1/buckets/b/keys/", key), strings.Repeat("v", 10<<10))
			if a.Status != 204 {
				t.Fatalf("put %d: %d %s", key, a.Status, a.Body)
			}
		}

		time.Sleep(time.Minute) // The finding must outlast the writes.
		c.wantFindings(2, "NodeDown n3", "HintsDropped n1")
		c.Start(3)
		time.Sleep(time.Minute)
		c.wantFindings(2)

		c.Kill(1)
		c.Kill(2)
		for key := range keys {
			a := c.request(3, "GET", fmt.Sprint("/v1/buckets/b/keys/", key, "?consistency=one"), "")
			if a.Status != 200 {
				t.Errorf("key %d at the returned owner: %d %s", key, a.Status, a.Body)
			}
		}
	})
}
