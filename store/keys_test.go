package store

import (
	"bytes"
	"encoding/hex"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"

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
		k := appendDataKey(nil, ref)
		h := nameHash(k)
		fmt.Fprintf(&b, "name   %q %q hash %016x leaf %d\n", ref.Bucket, ref.Key, h, merkle.LeafOf(h))
		fmt.Fprintf(&b, "data   %x\n", k)
		fmt.Fprintf(&b, "index  %x\n", appendIndexKey(nil, ref.Partition, merkle.LeafOf(h), ref.Bucket, ref.Key))
		fmt.Fprintf(&b, "leaf   %x\n", appendLeafKey(nil, ref.Partition, merkle.LeafOf(h)))
		fmt.Fprintf(&b, "hint   %x\n", appendHintKey(nil, goldenTarget, ref))
		fmt.Fprintf(&b, "due    %s\n", goldenCandidate(t, k))
		fmt.Fprintf(&b, "expiry %x\n", appendExpiryKey(nil, 0x0102030405060708, k))
		fmt.Fprintf(&b, "counts %x\n", appendPrefix(nil, kindCounts, ref.Partition))
		fmt.Fprintf(&b, "op     %x\n", appendRecordKey(nil, ref, 0x0102030405060708))
	}

	fmt.Fprintf(&b, "totals %x\n", totalsKey(goldenTarget))
	for _, name := range []string{metaFormat, metaID, metaCluster, metaBoot, metaSequence, metaClean, metaActors} {
		fmt.Fprintf(&b, "meta   %q\n", metaKey(scopeStore, name))
	}

	fmt.Fprintf(&b, "saved  %q\n", metaKey(scopeUser, "map"))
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

func TestKeysRoundTrip(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 1000 {
		ref := object.Ref{Partition: rng.Uint32N(MaxPartitions), Bucket: randomName(rng, 1), Key: randomName(rng, 0)}
		if got, err := parseDataKey(appendDataKey(nil, ref)); err != nil || got != ref {
			t.Fatalf("data key of %+v: %+v, %v", ref, got, err)
		}

		tag := rng.Uint64()
		if got, op, err := parseRecordKey(appendRecordKey(nil, ref, tag)); err != nil || got != ref || op != tag {
			t.Fatalf("record key of %+v: %+v, %x, %v", ref, got, op, err)
		}

		got, err := parseIndexKey(appendIndexKey(nil, ref.Partition, 7, ref.Bucket, ref.Key))
		if err != nil || got != ref {
			t.Fatalf("index key of %+v: %+v, %v", ref, got, err)
		}
		if target, got, err := parseHintKey(appendHintKey(nil, goldenTarget, ref)); err != nil ||
			got != ref || target != goldenTarget {
			t.Fatalf("hint key of %+v: %x, %+v, %v", ref, target, got, err)
		}
	}

	for _, k := range []string{
		"", "d", "d0000", "d0000bucket", "i000000bucket", "x0000b\x00k",
		"h0123456789abcdef000", "h0123456789abcdef0000bucket",
	} {
		if ref, err := parseDataKey([]byte(k)); err == nil {
			t.Errorf("%q parses as data key %+v", k, ref)
		}
		if ref, err := parseIndexKey([]byte(k)); err == nil {
			t.Errorf("%q parses as index key %+v", k, ref)
		}
		if _, ref, err := parseHintKey([]byte(k)); err == nil {
			t.Errorf("%q parses as hint key %+v", k, ref)
		}
	}
}

// TestKeyOrder checks that rows sort by bucket, then key.
func TestKeyOrder(t *testing.T) {
	rng := rand.New(rand.NewPCG(2, 2))
	for range 1000 {
		a := object.Ref{Partition: 5, Bucket: randomName(rng, 1), Key: randomName(rng, 0)}
		b := object.Ref{Partition: 5, Bucket: randomName(rng, 1), Key: randomName(rng, 0)}
		want := strings.Compare(a.Bucket, b.Bucket)
		if want == 0 {
			want = strings.Compare(a.Key, b.Key)
		}
		if got := bytes.Compare(appendDataKey(nil, a), appendDataKey(nil, b)); got != want {
			t.Fatalf("%+v and %+v compare %d, want %d", a, b, got, want)
		}
	}
}

// randomName returns a short name from a small alphabet that starts at minByte.
func randomName(rng *rand.Rand, minByte byte) string {
	b := make([]byte, 1+rng.IntN(4))
	for i := range b {
		b[i] = [...]byte{minByte, 1, 'a', 'b', 0xff}[rng.IntN(5)]
	}
	return string(b)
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

// A scan that skips to the end of one key's records must not skip the records of a longer key.
func TestRecordKeysSortByKeyAndThenByTag(t *testing.T) {
	var previous []byte
	for _, key := range []string{"k", "k\x00", "k\x00\x01", "k\x00\xff", "k\x01", "k1", "k10"} {
		for _, tag := range []uint64{0, 1<<64 - 1} {
			ref := object.Ref{Partition: 1, Bucket: "b", Key: key}
			row := appendRecordKey(nil, ref, tag)
			if string(row) <= string(previous) {
				t.Errorf("%q does not sort after %q", row, previous)
			}
			previous = row

			if gotRef, gotTag, err := parseRecordKey(row); gotRef != ref || gotTag != tag || err != nil {
				t.Errorf("%q is parsed as %v, %d, %v", row, gotRef, gotTag, err)
			}
		}
	}
}
