package store

import (
	"encoding/hex"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
)

var update = flag.Bool("update", false, "rewrite the golden files")

var goldenTarget = [16]byte{0xa0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 0xff}

// TestGoldenKeys pins the on-disk layout, which must not change within a format version.
func TestGoldenKeys(t *testing.T) {
	var b strings.Builder
	for _, ref := range []object.Ref{
		{Partition: 0, Bucket: "b", Key: "k"},
		{Partition: 1, Bucket: "users", Key: "alice/42"},
		{Partition: 1023, Bucket: "a.b-c_D", Key: "\x00\xff"},
		{Partition: 65535, Bucket: strings.Repeat("z", 64), Key: strings.Repeat("K", 40)},
	} {
		k := keys.AppendData(nil, ref)
		h := keys.NameHash(k)
		fmt.Fprintf(&b, "name   %q %q hash %016x leaf %d\n", ref.Bucket, ref.Key, h, merkle.LeafOf(h))
		fmt.Fprintf(&b, "data   %x\n", k)
		fmt.Fprintf(&b, "index  %x\n", keys.AppendIndex(nil, ref.Partition, merkle.LeafOf(h), ref.Bucket, ref.Key))
		fmt.Fprintf(&b, "leaf   %x\n", keys.AppendLeaf(nil, ref.Partition, merkle.LeafOf(h)))
		fmt.Fprintf(&b, "hint   %x\n", keys.AppendHint(nil, goldenTarget, ref))
		fmt.Fprintf(&b, "due    %s\n", goldenCandidate(t, k))
		fmt.Fprintf(&b, "expiry %x\n", appendExpiryKey(nil, 0x0102030405060708, k))
		fmt.Fprintf(&b, "counts %x\n", keys.AppendPrefix(nil, keys.KindCounts, ref.Partition))
		fmt.Fprintf(&b, "op     %x\n", keys.AppendRecord(nil, ref, 0x0102030405060708))
	}

	fmt.Fprintf(&b, "header %x\n", keys.IndexHeader(0x01020304))
	fmt.Fprintf(&b, "entry  %x\n", keys.AppendEntry(nil, 0x01020304, "terms", "key"))
	fmt.Fprintf(&b, "meter  %x\n", keys.AppendMeter(nil, "b"))
	fmt.Fprintf(&b, "sum    %x\n", keys.AppendMeterSum(nil, "b", 0x0102))
	fmt.Fprintf(&b, "totals %x\n", keys.Totals(goldenTarget))
	for _, name := range []string{
		metaFormat, metaID, metaCluster, metaBoot, metaCrash, metaSequence, metaClean, metaActors,
	} {
		fmt.Fprintf(&b, "meta   %q\n", keys.Meta(keys.ScopeStore, name))
	}

	fmt.Fprintf(&b, "saved  %q\n", keys.Meta(keys.ScopeUser, "map"))
	fmt.Fprintf(&b, "value  %x of leaf sum 0x0102030405060708, 3 keys\n",
		appendLeaf(nil, merkle.Node{Sum: 0x0102030405060708, Keys: 3}))

	fmt.Fprintf(&b, "value  %x of totals of 0x0102030405060708 bytes, 3 hints\n",
		totalsValue(hintTotals{hints: 3, bytes: 0x0102030405060708}))

	fmt.Fprintf(&b, "value  %x of counts of 0x0102030405060708 tombstones, 3 candidates\n",
		purgeCounts{0x0102030405060708, 3}.value(nil))

	const file = "testdata/keys.golden"
	if *update {
		if err := os.WriteFile(file, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if b.String() != string(want) {
		t.Errorf("the key space changed; got\n%s", b.String())
	}
}

// goldenCandidate returns the key and value of a candidate row that is due at time
// 0x0102030405060708.
func goldenCandidate(t *testing.T, dataKey []byte) string {
	t.Helper()
	b := new(pebble.Batch)
	setCandidate(b, dataKey, purgeStatus{deleteMS: 0x0102030405060708, pruneMS: maxTimeMS})
	rows := b.Reader()

	kind, key, value, ok, err := rows.Next()
	if !ok || err != nil || kind != pebble.InternalKeyKindSet {
		t.Fatalf("a batch with %v %x, %v", kind, key, err)
	}
	return fmt.Sprintf("%x = %x", key, value)
}

// TestLeavesAreIndependentOfPartitions checks that a leaf's number and a
// partition's share no bit of the hash.
func TestLeavesAreIndependentOfPartitions(t *testing.T) {
	const mask = uint64(merkle.Leaves-1) << (64 - 16 - 10)
	if mask>>48 != 0 {
		t.Errorf("leaf bits %#x overlap the 16 partition bits", mask)
	}

	for bit := range 64 {
		h := uint64(1) << bit
		if changes := merkle.LeafOf(h) != 0; changes != (h&mask != 0) {
			t.Errorf("bit %d changes the leaf: %v", bit, changes)
		}
	}
}

func TestLeafMerger(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 3))
	for range 200 {
		parts := make([][]byte, 1+rng.IntN(6))
		var want merkle.Node
		for i := range parts {
			l := merkle.Node{Sum: rng.Uint64(), Keys: rng.Uint64N(3) - 1}
			parts[i], want = appendLeaf(nil, l), want.Plus(l)
		}

		// Any grouping in any order gives the same sum.
		for len(parts) > 1 {
			i := rng.IntN(len(parts) - 1)
			m, err := leafMerger.Merge(nil, parts[i])
			if err != nil {
				t.Fatal(err)
			}

			add := m.MergeNewer
			if rng.IntN(2) == 0 {
				add = m.MergeOlder
			}
			if err := add(parts[i+1]); err != nil {
				t.Fatal(err)
			}

			sum, _, err := m.Finish(rng.IntN(2) == 0)
			if err != nil {
				t.Fatal(err)
			}
			parts = append(append(parts[:i:i], sum), parts[i+2:]...)
		}

		if got, err := decodeLeaf(parts[0]); err != nil || got != want {
			t.Fatalf("sum %+v, want %+v (%v)", got, want, err)
		}
	}

	if _, err := leafMerger.Merge(nil, []byte("short")); err == nil {
		t.Error("a truncated row was accepted as a leaf")
	}

	m, _ := leafMerger.Merge(nil, appendLeaf(nil, merkle.Node{}))
	wantError(t, m.MergeNewer([]byte(hex.EncodeToString(make([]byte, 16)))), ErrCorrupt)
}
