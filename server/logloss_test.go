package server

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/store"
	"starling/store/object"
)

// loseLog stops a node and returns a copy of its directory from before the stop, without its logs.
func (p *proc) loseLog(t *testing.T) (dir string) {
	t.Helper()
	// A clean stop flushes, so the copy is made while the node runs. It is idle by then. Positions
	// are recorded in the background, so a log that is only a few milliseconds old may not be
	// listed yet. A second copy shows whether it is.
	waittest.Eventually(t, "a copy of the directory that lists the current log", func() bool {
		dir = filepath.Join(t.TempDir(), "copy")
		trial := filepath.Join(t.TempDir(), "trial")
		if os.CopyFS(dir, os.DirFS(p.cfg.DataDir)) != nil {
			return false
		}

		logs, _ := filepath.Glob(filepath.Join(dir, "*.log"))
		for _, log := range logs {
			if err := os.Remove(log); err != nil {
				t.Fatal(err)
			}
		}

		if err := os.CopyFS(trial, os.DirFS(dir)); err != nil {
			t.Fatal(err)
		}

		s, err := store.Open(store.Options{Dir: trial, CacheBytes: 16 << 20})
		if err != nil {
			return false // The node removed a file during the copy.
		}
		defer s.Close()
		return s.LogLoss() != ""
	})

	p.shut()
	// The node may have published a change since, which a real crash would not undo.
	for _, name := range []string{"RECORDS-0", "RECORDS-1"} {
		if err := os.Rename(filepath.Join(p.cfg.DataDir, name), filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}

	return dir
}

func (p *proc) mustPut(path, value string) {
	p.t.Helper()
	waittest.Eventually(p.t, "a put of "+path, func() bool {
		code, _ := p.request("PUT", path, value)
		return code/100 == 2
	})
}

func (p *proc) eventuallyReads(path string, code int, part string) {
	p.t.Helper()
	waittest.Eventually(p.t, fmt.Sprint(path, " to be ", code, " with ", part), func() bool {
		got, body := p.request("GET", path, "")
		if got == 404 && code != 404 {
			p.t.Fatalf("%s is not found", path)
		}
		return got == code && strings.Contains(body, part)
	})
}

func TestLostLogs(t *testing.T) {
	for _, c := range []struct {
		nodes, lost   int
		needsOperator bool
	}{{1, 1, true}, {2, 1, false}, {3, 1, false}, {3, 2, true}, {3, 3, true}} {
		t.Run(fmt.Sprintf("%d of %d", c.lost, c.nodes), func(t *testing.T) {
			t.Parallel()
			const (
				kept   = "/v1/buckets/b/keys/kept"
				logged = "/v1/buckets/b/keys/logged"
				lock   = "/v1/buckets/locks/keys/name"
			)
			nodes := form(t, c.nodes, "STARLING_PARTITIONS=4")
			nodes[0].mustPut("/v1/buckets/locks", `{"conflicts":"linearizable"}`)
			nodes[0].mustPut(kept+"?consistency=all", "flushed")

			for _, p := range nodes {
				for partition := range uint32(4) {
					for e := range p.store.Scan(partition, object.Ref{}) {
						if err := p.store.Persist(t.Context(), []store.PersistKey{{Ref: e.Ref}}); err != nil {
							t.Fatal(err)
						}
					}
				}
			}

			nodes[0].mustPut(logged+"?consistency=all", "logged")
			nodes[0].mustPut(lock, "ada")
			dirs := make([]string, c.lost)
			for i := range dirs {
				dirs[i] = nodes[i].loseLog(t)
			}

			for i, dir := range dirs {
				nodes[i] = nodes[i].again(dir)
			}

			n := nodes[0]
			if c.needsOperator {
				n.eventuallyReads(logged, 503, "in-doubt")
				n.eventuallyReads(lock, 503, "in-doubt")
				n.eventuallyReads("/v1/health", 200, "starling cluster accept-loss")

				// A restart must not make the node forget the loss.
				n.shut()
				n = n.again(n.cfg.DataDir)
				nodes[0] = n
				n.eventuallyReads(logged, 503, "in-doubt")

				waittest.Eventually(t, "the loss to be accepted", func() bool {
					n.request("POST", "/v1/cluster/accept-loss", "")
					return n.Pending() == 0
				})
			}

			waittest.Eventually(t, "all nodes to vote again", func() bool {
				return !slices.ContainsFunc(nodes, func(p *proc) bool {
					return !p.ready() || p.Pending() > 0 || !samePlacement(p, n)
				})
			})
			n.eventuallyReads(kept, 200, "flushed")

			if c.lost < c.nodes {
				n.eventuallyReads(logged, 200, "logged")
			} else {
				n.eventuallyReads(logged, 404, "")
			}

			if !c.needsOperator {
				n.eventuallyReads(lock, 200, "ada")
			}
			n.mustPut(lock, "bob")
		})
	}
}

// Two of five nodes lose their logs at once. They are a majority of the owners of some partitions,
// where reads have to fail until the loss is accepted. No read may miss a write, before or after.
func TestTwoOfFiveLoseTheirLogs(t *testing.T) {
	skiptest.Slow(t)

	t.Parallel()
	const keys = 64
	path := func(k int) string { return fmt.Sprintf("/v1/buckets/b/keys/k%d?sloppy=false", k) }
	nodes := form(t, 5, "STARLING_PARTITIONS=16")
	for k := range keys {
		nodes[k%5].mustPut(path(k)+"&consistency=all", fmt.Sprint("value ", k))
	}

	dirs := []string{nodes[0].loseLog(t), nodes[1].loseLog(t)}
	for i, dir := range dirs {
		nodes[i] = nodes[i].again(dir)
		if nodes[i].metric("starling_store_corruption_events_total") == 0 {
			t.Fatalf("n%d has not noticed the loss", i+1)
		}
	}

	// readAll fails the test if a read succeeds without the value, and counts the reads that fail.
	readAll := func() (failed int) {
		for k := range keys {
			switch code, body := nodes[k%5].request("GET", path(k), ""); {
			case code == 0 || code >= 500:
				failed++
			case code/100 > 3 || code == 200 && body != fmt.Sprint("value ", k):
				t.Fatalf("key %d reads %d %s", k, code, body)
			}
		}
		return failed
	}

	waittest.Eventually(t, "health to report the partitions that lost a majority", func() bool {
		failed := readAll()
		_, health := nodes[2].request("GET", "/v1/health", "")
		return strings.Contains(health, "WritesLost") && 0 < failed && failed < keys
	})

	waittest.Eventually(t, "all nodes to vote again, and all keys to be read", func() bool {
		nodes[2].request("POST", "/v1/cluster/accept-loss", "")
		return readAll() == 0 &&
			!slices.ContainsFunc(nodes, func(p *proc) bool { return p.Pending() > 0 || !samePlacement(p, nodes[2]) })
	})

	copies := 0
	for _, p := range nodes {
		for partition := range uint32(16) {
			for range p.store.Scan(partition, object.Ref{}) {
				copies++
			}
		}
	}

	if copies < 3*keys {
		t.Errorf("the nodes hold %d copies of %d keys", copies, keys)
	}
}

// loseManifests stops a node and removes its manifest and the mirror.
func (p *proc) loseManifests(t *testing.T) {
	t.Helper()
	p.shut()
	for _, pattern := range []string{"MANIFEST-*", "mirror-*"} {
		names, _ := filepath.Glob(filepath.Join(p.cfg.DataDir, pattern))
		for _, name := range names {
			if err := os.Remove(name); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestMemberWithoutManifestsBootstrapsAgain(t *testing.T) {
	t.Parallel()
	const key, lock = "/v1/buckets/b/keys/k", "/v1/buckets/locks/keys/name"
	nodes := form(t, 3, "STARLING_PARTITIONS=4")
	nodes[0].mustPut("/v1/buckets/locks", `{"conflicts":"linearizable"}`)
	nodes[0].mustPut(key+"?consistency=all", "kept")
	nodes[0].mustPut(lock, "ada")

	id := nodes[2].ID()
	nodes[2].loseManifests(t)
	n := nodes[2].again(nodes[2].cfg.DataDir)
	n.eventuallyReads(key, 200, "kept")
	n.eventuallyReads(lock, 200, "ada")

	waittest.Eventually(t, "the node to hold its data and vote again", func() bool {
		for partition := range uint32(4) {
			own, _ := n.store.Root(partition)
			if theirs, _ := nodes[0].store.Root(partition); own != theirs {
				return false
			}
		}
		return n.ready() && n.Pending() == 0 && n.store.LogLoss() == ""
	})

	tables, _ := filepath.Glob(filepath.Join(n.cfg.DataDir, "set-aside-*", "*.sst"))
	if len(tables) == 0 || n.ID() != id {
		t.Errorf("the tables %v were kept, and the ID changed from %v to %v", tables, id, n.ID())
	}
}

func TestSingleNodeWithoutManifestsDoesNotStart(t *testing.T) {
	t.Parallel()
	n := form(t, 1)[0]
	n.loseManifests(t)
	dir := n.cfg.DataDir
	_, err := New(Options{Config: configure(t, dir, "n1")})
	if tables, _ := filepath.Glob(filepath.Join(dir, "*.sst")); err == nil || len(tables) == 0 {
		t.Fatalf("got %v, and the tables %v are left", err, tables)
	}
	wantAll(t, err.Error(), "its mirror", "mv "+dir)
}
