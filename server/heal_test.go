package server

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/antientropy"
	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/ring"
	"starling/store"
	"starling/store/object"
)

// damageLargestTable flips some bytes in the middle of a node's largest table.
func damageLargestTable(t *testing.T, dir string) {
	t.Helper()
	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	if err != nil {
		t.Fatal(err)
	}

	largest := ""
	size := int64(0)
	for _, name := range tables {
		info, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		if info.Size() > size {
			largest, size = name, info.Size()
		}
	}

	b, err := os.ReadFile(largest)
	if err != nil {
		t.Fatal(err)
	}

	for i := range 6 {
		b[len(b)/3+i] ^= 0x55
	}

	if err := os.WriteFile(largest, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// metric sums up a metric of a node.
func (p *proc) metric(name string) float64 {
	p.t.Helper()
	families, err := p.registry.Gather()
	if err != nil {
		p.t.Fatal(err)
	}

	sum := 0.0
	for _, f := range families {
		if f.GetName() == name {
			for _, m := range f.GetMetric() {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}

	return sum
}

// A damaged table is healed once: its keys are fetched again, and nothing reads
// it any more.
func TestDamagedTableHealsOnce(t *testing.T) {
	skiptest.Slow(t)

	t.Parallel()
	env := []string{"STARLING_PARTITIONS=16", "STARLING_ANTIENTROPY_INTERVAL=1s"}
	nodes := form(t, 3, env...)
	value := func(i int) string { return fmt.Sprintf("%d %s", i, strings.Repeat(fmt.Sprint(i*i), 300)) }
	const keys = 300
	for i := range keys {
		waittest.Eventually(t, "a put to succeed", func() bool {
			code, _ := nodes[0].request("PUT", fmt.Sprintf("/v1/buckets/b/keys/k%d?consistency=all", i), value(i))
			return code == 204
		})
	}

	dir := nodes[2].cfg.DataDir
	nodes[2].shut()
	damageLargestTable(t, dir)
	hurt := launch(t, dir, "n3", append(env, "STARLING_JOIN="+nodes[0].RPCAddr())...)
	waittest.Eventually(t, "n3 to be ready", hurt.ready)

	read := func() (bad int) {
		for i := range keys {
			code, body := hurt.request("GET", fmt.Sprintf("/v1/buckets/b/keys/k%d?consistency=all", i), "")
			if code != 200 || body != value(i) {
				bad++
			}
		}
		return bad
	}

	waittest.Eventually(t, "the damage to be detected and repaired", func() bool {
		return read() == 0 && hurt.metric("starling_store_damage_healed_total") == 1
	})
	waittest.Eventually(t, "all transfers to finish", func() bool { return hurt.Pending() == 0 })

	met := hurt.metric("starling_store_corruption_events_total")
	if met == 0 {
		t.Fatal("there was no damage")
	}

	since := time.Now()
	waittest.Eventually(t, "every partition is compared again", func() bool {
		r, err := hurt.exchanger.HandleReport(t.Context())
		return err == nil && len(r.Pairs) > 0 &&
			!slices.ContainsFunc(r.Pairs, func(p antientropy.Pair) bool {
				return !p.Proven || p.Age > time.Since(since)
			})
	})

	if n := read(); n > 0 {
		t.Errorf("%d keys cannot be read at n3", n)
	}
	if again := hurt.metric("starling_store_corruption_events_total"); again != met {
		t.Errorf("damage was detected %v times, and %v more after the repair", met, again-met)
	}
	if healed := hurt.metric("starling_store_damage_healed_total"); healed != 1 {
		t.Errorf("healed %v times", healed)
	}
}

// All replicas of a partition are damaged at once. Keys 1, 3 and 5 are damaged at one node each,
// key 7 at two nodes, and key 9 at all three.
func TestDamageAtEveryReplica(t *testing.T) {
	for _, mode := range []string{"siblings", "linearizable"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			nodes := form(t, 3, "STARLING_PARTITIONS=1", "STARLING_ANTIENTROPY_INTERVAL=1s")
			nodes[0].mustPut("/v1/buckets/b", `{"conflicts":"`+mode+`"}`)

			path := func(k int) string { return fmt.Sprintf("/v1/buckets/b/keys/k%02d", k) }
			const keys, lost = 12, 9
			for k := range keys {
				nodes[0].mustPut(path(k), string(incompressibleValue(k)))
			}

			waittest.Eventually(t, "all replicas to be equal", func() bool {
				first, _ := nodes[0].store.Root(0)
				return !slices.ContainsFunc(nodes, func(p *proc) bool {
					root, _ := p.store.Root(0)
					return root != first
				})
			})

			for _, p := range nodes {
				p.shut()
			}

			for i, damaged := range [][]int{{1, 7, lost}, {3, 7, lost}, {5, lost}} {
				damageValues(t, nodes[i].cfg.DataDir, damaged...)
				nodes[i] = nodes[i].again(nodes[i].cfg.DataDir)
			}

			for _, p := range nodes {
				p.awaitRepair()
				if named := p.healer.LostKeys().Keys; len(named) != 1 || named[0].Key != "k09" {
					t.Errorf("%s has lost %v", p.cfg.Name, named)
				}
			}

			n := nodes[0]
			for k := range keys {
				if k != lost {
					n.eventuallyReads(path(k), 200, string(incompressibleValue(k)))
				}
			}

			if code, body := n.request("GET", path(lost), ""); code < 500 {
				t.Errorf("the lost key reads %d %s", code, body)
			}

			// A put would make the key readable without the values that the put has not seen.
			if code, body := n.request("PUT", path(lost), "v"); code < 500 {
				t.Errorf("a put to the lost key returns %d %s", code, body)
			}

			// A listing that omitted the lost key would make it look deleted.
			n.eventuallyReads("/v1/buckets/b/keys?after=k09", 200, "k11")
			if code, body := n.request("GET", "/v1/buckets/b/keys", ""); code < 500 {
				t.Errorf("a listing across the lost key returns %d %s", code, body)
			}

			// The loss moves with the partition: after a leave, the new node is certain to be an
			// owner.
			joined := launch(t, t.TempDir(), "n4", "STARLING_PARTITIONS=1", "STARLING_JOIN="+n.RPCAddr())
			waittest.Eventually(t, "n4 to be ready", joined.ready)

			waittest.Eventually(t, "n3 to begin leaving", func() bool {
				code, _ := nodes[2].request("POST", "/v1/cluster/leave", "")
				return code/100 == 2
			})

			waittest.Eventually(t, "n4 to own the partition", func() bool {
				return slices.Contains(joined.local.View().Placement(0).Owners, joined.id)
			})

			if named := joined.healer.LostKeys().Keys; len(named) != 1 || named[0].Key != "k09" {
				t.Fatalf("the new owner has lost %v", named)
			}
			if !joined.store.LostKeys().IsSealed(0) {
				t.Error("the new owner has not inherited the seal")
			}

			code, body := joined.request("GET", path(lost)+"?consistency=one", "")
			if code < 500 && mode == "siblings" {
				t.Errorf("at the new owner, the lost key reads %d %s", code, body)
			}

			nodes[2] = joined
			n.eventuallyReads("/v1/health", 200, "b/k09")
			waittest.Eventually(t, "the loss to be accepted", func() bool {
				n.request("POST", "/v1/cluster/accept-loss", "")
				return !slices.ContainsFunc(nodes, func(p *proc) bool { return len(p.healer.LostKeys().Keys) > 0 })
			})
			n.eventuallyReads(path(lost), 404, "")
			n.eventuallyReads("/v1/buckets/b/keys", 200, "k11")
		})
	}
}

// One replica has a key that the other owners never received, and its disk damages that key. In a
// linearizable bucket no write to the key can have succeeded, so nothing is lost. In other buckets,
// a write may have been acknowledged at consistency=one.
func TestDamageToTheOnlyCopy(t *testing.T) {
	for mode, wantLost := range map[string]int{"siblings": 1, "linearizable": 0} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			nodes := form(t, 3, "STARLING_PARTITIONS=1", "STARLING_ANTIENTROPY_ENABLED=false")
			n := nodes[0]
			n.mustPut("/v1/buckets/b", `{"conflicts":"`+mode+`"}`)

			// The neighbours keep the damaged key in a block of its own.
			n.mustPut("/v1/buckets/b/keys/k1?consistency=all", string(incompressibleValue(1)))
			n.mustPut("/v1/buckets/b/keys/k3?consistency=all", string(incompressibleValue(3)))
			ref := object.Ref{Bucket: n.local.Buckets().Find("b").StoredName(), Key: "k1"}
			var o object.Object
			waittest.Eventually(t, "n1 to store k1", func() bool {
				o, _ = n.store.Get(ref)
				return len(o.Siblings) > 0
			})

			o.Siblings = slices.Clone(o.Siblings)
			ref.Key, o.Siblings[0].Value = "k2", incompressibleValue(2)
			if w, err := n.store.Merge(ref, o); err != nil || w.Wait() != nil {
				t.Fatalf("failed to store k2: %v", err)
			}

			n.shut()
			damageValues(t, n.cfg.DataDir, 2)
			n = n.again(n.cfg.DataDir)
			if _, err := n.store.Get(ref); err == nil && n.metric("starling_store_corruption_events_total") == 0 {
				t.Fatal("k2 was not damaged")
			}

			n.awaitRepair()
			if lost := n.healer.LostKeys().Keys; len(lost) != wantLost {
				t.Errorf("the lost keys are %v, want %d", lost, wantLost)
			}
			if n.store.LostKeys().IsSealed(0) {
				t.Error("the partition is sealed, although the other owners are intact")
			}
		})
	}
}

// Two owners acknowledge a write. One is removed and the other damages its copy. The
// third owner has missed the write, so its state of the key must not be taken as current.
// Source: "Lost and damaged files" in docs/reference/guarantees.md.
func TestDamageAfterRemovalOfTheOtherCopyIsReported(t *testing.T) {
	for _, mode := range []string{"linearizable", "siblings"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			testDamageAfterRemoval(t, mode)
		})
	}
}

func testDamageAfterRemoval(t *testing.T, mode string) {
	for name, hasOlderValue := range map[string]bool{"new key": false, "overwritten key": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := form(t, 3, "STARLING_PARTITIONS=1")
			n := nodes[0]
			n.mustPut("/v1/buckets/b", `{"conflicts":"`+mode+`"}`)
			n.mustPut("/v1/buckets/b/keys/k1", string(incompressibleValue(1)))
			n.mustPut("/v1/buckets/b/keys/k3", string(incompressibleValue(3)))

			if hasOlderValue {
				n.mustPut("/v1/buckets/b/keys/k2", "old")
				waittest.Eventually(t, "n3 to store the older value", func() bool {
					o, _ := nodes[2].store.Get(object.Ref{Bucket: n.local.Buckets().Find("b").StoredName(), Key: "k2"})
					return len(o.Siblings) > 0
				})
			}

			nodes[2].shut()
			nodes[1].mustPut("/v1/buckets/b/keys/k2", string(incompressibleValue(2))) // n2 has the hint.
			nodes[1].shut()
			n.shut()
			damageValues(t, n.cfg.DataDir, 2)
			n = n.again(n.cfg.DataDir)
			nodes[2].again(nodes[2].cfg.DataDir)
			waittest.Eventually(t, "n2 to be removed", func() bool {
				code, _ := n.request("POST", "/v1/cluster/remove", `{"node":"n2"}`)
				return code/100 == 2
			})

			n.awaitRepair()
			if lost := n.healer.LostKeys().Keys; len(lost) != 1 || lost[0].Key != "k2" {
				t.Errorf("the lost keys are %v, want k2", lost)
			}

			isServed := hasOlderValue && mode != "linearizable"
			if code, body := n.request("GET", "/v1/buckets/b/keys/k2?sloppy=false", ""); isServed != (code < 500) {
				t.Errorf("the lost key reads %d %s", code, body)
			}
		})
	}
}

// incompressibleValue returns the kth of a series of values that each fill a block of a table.
func incompressibleValue(k int) []byte {
	b := make([]byte, 20_000)
	_, _ = rand.NewChaCha8([32]byte{byte(k)}).Read(b)
	return b
}

// damageValues flips a bit in each of the given values of incompressibleValue, in the tables of a
// stopped node.
func damageValues(t *testing.T, dir string, values ...int) {
	tables, _ := filepath.Glob(filepath.Join(dir, "*.sst"))
	for _, table := range tables {
		b, err := os.ReadFile(table)
		for _, k := range values {
			if at := bytes.Index(b, incompressibleValue(k)[512:544]); at >= 0 {
				b[at] ^= 1
			}
		}
		if err := errors.Join(err, os.WriteFile(table, b, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
}

// awaitRepair waits until the node can read all keys of partition 0.
func (p *proc) awaitRepair() {
	waittest.Eventually(p.t, "the damage to be repaired", func() bool {
		var err error
		for _, err = range p.store.Scan(0, object.Ref{}) {
		}
		return err == nil
	})
}

// A store that cannot read its list of partitions reports every possible partition as damaged.
func TestHealingSkipsPartitionsOutsideRing(t *testing.T) {
	t.Parallel()
	n := form(t, 1, "STARLING_PARTITIONS=16")[0]
	if err := n.healer.Heal(t.Context(), []uint32{16, store.MaxPartitions - 1}); !errors.Is(err, store.ErrInvalid) {
		t.Errorf("got %v, want the store to be asked, and to say that it has no such damage", err)
	}
}

// damageTables flips a bit in the first block of every table in a data directory.
func damageTables(t *testing.T, dir string) {
	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	if err != nil || len(tables) == 0 {
		t.Fatalf("tables %v, %v", tables, err)
	}

	for _, table := range tables {
		b, err := os.ReadFile(table)
		if err != nil {
			t.Fatal(err)
		}
		b[20] ^= 1
		if err := os.WriteFile(table, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// In a small store, the node's own records share a block with its keys.
func TestNodeWithDamagedRecordsStartsAndHeals(t *testing.T) {
	t.Parallel()
	nodes := form(t, 3, "STARLING_PARTITIONS=16")
	if status, text := nodes[0].insist("PUT", "/v1/buckets/b/keys/k?consistency=all", "v"); status != 204 {
		t.Fatal(status, text)
	}

	old := nodes[2]
	old.shut()
	damageTables(t, old.cfg.DataDir)
	p := launch(t, old.cfg.DataDir, old.cfg.Name, "STARLING_PARTITIONS=16", "STARLING_JOIN="+nodes[0].RPCAddr())
	ref := object.Ref{Partition: uint32(ring.Partition("b", "k", 16)), Bucket: "b", Key: "k"}
	waittest.Eventually(t, "the key to be recovered", func() bool {
		o, err := p.store.Get(ref)
		return err == nil && len(o.Siblings) == 1 && len(p.store.Repairer().Damaged()) == 0
	})

	if p.id != old.id {
		t.Errorf("the node was %v, and is now %v", old.id, p.id)
	}
}

// Pebble 2.1 refuses to open a database in which a table is missing or has the wrong size, and
// names the table only in the text of its error. A member starts nevertheless, and recovers the
// keys.
func TestMemberRecoversLostTable(t *testing.T) {
	for name, lose := range map[string]func(table string) error{
		"missing":   os.Remove,
		"truncated": func(table string) error { return os.Truncate(table, 100) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := form(t, 3, "STARLING_PARTITIONS=16", "STARLING_ANTIENTROPY_ENABLED=false")
			old := nodes[2]
			old.mustPut("/v1/buckets/b/keys/k?consistency=all&sloppy=false", "v")
			old.shut()

			tables, err := filepath.Glob(filepath.Join(old.cfg.DataDir, "*.sst"))
			if err != nil || len(tables) == 0 || lose(slices.Max(tables)) != nil {
				t.Fatalf("tables %v, %v", tables, err)
			}

			p := launch(t, old.cfg.DataDir, old.cfg.Name, "STARLING_PARTITIONS=16",
				"STARLING_ANTIENTROPY_ENABLED=false", "STARLING_JOIN="+nodes[0].RPCAddr())
			ref := object.Ref{Partition: uint32(ring.Partition("b", "k", 16)), Bucket: "b", Key: "k"}
			waittest.Eventually(t, "the key to be recovered", func() bool {
				o, err := p.store.Get(ref)
				if err == nil && o.Absent() {
					t.Fatal("the key is reported as absent")
				}
				return err == nil && p.metric("starling_store_damage_healed_total") > 0 &&
					len(p.store.Repairer().Damaged()) == 0
			})

			if lost := p.healer.LostKeys().Partitions(); len(lost) > 0 {
				t.Errorf("keys are lost in the partitions %v", lost)
			}
		})
	}
}

// A single node does not start without a table that the manifest names, and says what to do.
func TestSingleNodeWithMissingTableDoesNotStart(t *testing.T) {
	dir := t.TempDir()
	p := launch(t, dir, "n1")
	waittest.Eventually(t, "the node to be ready", p.ready)

	p.shut()
	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	if err != nil || len(tables) == 0 || os.Remove(tables[0]) != nil {
		t.Fatalf("tables %v, %v", tables, err)
	}

	_, err = New(Options{Config: configure(t, dir, "n1")})
	if !errors.Is(err, store.ErrCorrupt) {
		t.Fatalf("a start without a table: %v", err)
	}
	wantAll(t, err.Error(), dir, "empty --data-dir", "--replace n1", "mv "+dir)
}
