package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/antientropy"
	"starling/store"
)

// damageLargestTable flips some bytes in the middle of a node's largest table.
func damageLargestTable(t *testing.T, dir string) {
	t.Helper()
	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	if err != nil {
		t.Fatal(err)
	}
	largest, size := "", int64(0)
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

// A damaged table is healed once: its partitions are filled again, and nothing reads
// it any more.
func TestDamagedTableHealsOnce(t *testing.T) {
	t.Parallel()
	env := []string{"STARLING_PARTITIONS=16", "STARLING_ANTIENTROPY_INTERVAL=1s"}
	nodes := form(t, 3, env...)
	value := func(i int) string { return fmt.Sprintf("%d %s", i, strings.Repeat(fmt.Sprint(i*i), 300)) }
	const keys = 300
	for i := range keys {
		eventually(t, "a put is taken", func() bool {
			code, _ := nodes[0].request("PUT", fmt.Sprintf("/v1/buckets/b/keys/k%d?consistency=all", i), value(i))
			return code == 204
		})
	}
	dir := nodes[2].cfg.DataDir
	nodes[2].shut()
	damageLargestTable(t, dir)
	hurt := launch(t, dir, "n3", append(env, "STARLING_JOIN="+nodes[0].RPCAddr())...)
	eventually(t, "n3 to be ready", hurt.ready)
	read := func() (bad int) {
		for i := range keys {
			code, body := hurt.request("GET", fmt.Sprintf("/v1/buckets/b/keys/k%d?consistency=all", i), "")
			if code != 200 || body != value(i) {
				bad++
			}
		}
		return bad
	}
	eventually(t, "the damage is met, and healed", func() bool {
		return read() == 0 && hurt.metric("starling_store_damage_healed_total") == 1
	})
	eventually(t, "nothing is filled any more", func() bool { return hurt.Pending() == 0 })
	met := hurt.metric("starling_store_corruption_events_total")
	if met == 0 {
		t.Fatal("there was no damage")
	}
	since := time.Now()
	eventually(t, "every partition is compared again", func() bool {
		r, err := hurt.exchanger.HandleReport(t.Context())
		return err == nil && len(r.Pairs) > 0 &&
			!slices.ContainsFunc(r.Pairs, func(p antientropy.Pair) bool { return !p.Proven || p.Age > time.Since(since) })
	})
	if n := read(); n > 0 {
		t.Errorf("%d keys cannot be read at n3", n)
	}
	if again := hurt.metric("starling_store_corruption_events_total"); again != met {
		t.Errorf("damage was met %v times, and %v more after it was healed", met, again-met)
	}
	if healed := hurt.metric("starling_store_damage_healed_total"); healed != 1 {
		t.Errorf("healed %v times", healed)
	}
}

// A store that cannot read which partitions it has names all that there could be.
func TestHealingPassesOverPartitionsBeyondTheRing(t *testing.T) {
	t.Parallel()
	n := form(t, 1, "STARLING_PARTITIONS=16")[0]
	if err := n.heal(t.Context(), []uint32{16, store.MaxPartitions - 1}); !errors.Is(err, store.ErrInvalid) {
		t.Errorf("got %v, want the store to be asked, and to say that it has no such damage", err)
	}
}

// Without its own records a store cannot be used again, and the node says what to do.
func TestDamagedRecordsOfTheStoreItself(t *testing.T) {
	dir := t.TempDir()
	p := launch(t, dir, "n1")
	eventually(t, "the node to be ready", p.ready)
	p.shut()
	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	if err != nil || len(tables) == 0 {
		t.Fatalf("tables %v, %v", tables, err)
	}
	for _, table := range tables {
		b, err := os.ReadFile(table)
		if err != nil {
			t.Fatal(err)
		}
		for i := range b[:len(b)/2] {
			b[i] ^= 0x55
		}
		if err := os.WriteFile(table, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	_, err = New(Options{Config: configure(t, dir, "n1")})
	if !errors.Is(err, store.ErrCorrupt) {
		t.Fatalf("a start with damaged records: %v", err)
	}
	wantAll(t, err.Error(), dir, "empty --data-dir", "--replace n1")
}
