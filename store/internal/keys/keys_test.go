package keys

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	"starling/store/object"
)

// A filter that excluded a key within its bounds would hide that row from scans.
func TestPrefixIntervalContainsEveryKeyInItsRange(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	randomKey := func() []byte {
		key := make([]byte, 1+TargetBytes+PartitionBytes+1)
		key[0] = KindHint - 1 + byte(rng.IntN(3))
		for _, i := range []int{1, 4, 5, TargetBytes, TargetBytes + 1, TargetBytes + 4, TargetBytes + 5} {
			key[i] = byte(rng.IntN(5) / 3)
		}

		lengths := []int{
			1, 3, PartitionBytes, PartitionBytes + 1, 1 + TargetBytes,
			3 + TargetBytes, TargetBytes + PartitionBytes, len(key),
		}
		return key[:lengths[rng.IntN(len(lengths))]]
	}

	for range 500_000 {
		start, key, end := randomKey(), randomKey(), randomKey()
		if bytes.Compare(start, key) > 0 || bytes.Compare(key, end) >= 0 {
			continue
		}
		if i, n := prefixInterval(start, end), prefixNumber(key); n < i.Lower || n >= i.Upper {
			t.Fatalf("key %x of [%x, %x) has the number %x, outside %x", key, start, end, n, i)
		}
	}
}

func TestKeysRoundTrip(t *testing.T) {
	node := [TargetBytes]byte{0: 1, 15: 0xff}
	rng := rand.New(rand.NewPCG(1, 1))
	for range 1000 {
		ref := object.Ref{Partition: rng.Uint32(), Bucket: randomName(rng, 1), Key: randomName(rng, 0)}
		if got, err := ParseData(AppendData(nil, ref)); err != nil || got != ref {
			t.Fatalf("data key of %+v: %+v, %v", ref, got, err)
		}

		tag := rng.Uint64()
		if got, op, err := ParseRecord(AppendRecord(nil, ref, tag)); err != nil || got != ref || op != tag {
			t.Fatalf("record key of %+v: %+v, %x, %v", ref, got, op, err)
		}

		got, err := ParseIndex(AppendIndex(nil, ref.Partition, 7, ref.Bucket, ref.Key))
		if err != nil || got != ref {
			t.Fatalf("index key of %+v: %+v, %v", ref, got, err)
		}
		if target, got, err := ParseHint(AppendHint(nil, node, ref)); err != nil ||
			got != ref || target != node {
			t.Fatalf("hint key of %+v: %x, %+v, %v", ref, target, got, err)
		}
	}

	for _, k := range []string{
		"", "d", "d0000", "d0000bucket", "i000000bucket", "x0000b\x00k",
		"h0123456789abcdef000", "h0123456789abcdef0000bucket",
	} {
		if ref, err := ParseData([]byte(k)); err == nil {
			t.Errorf("%q parses as data key %+v", k, ref)
		}
		if ref, err := ParseIndex([]byte(k)); err == nil {
			t.Errorf("%q parses as index key %+v", k, ref)
		}
		if _, ref, err := ParseHint([]byte(k)); err == nil {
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
		if got := bytes.Compare(AppendData(nil, a), AppendData(nil, b)); got != want {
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

// A scan that skips to the end of one key's records must not skip the records of a longer key.
func TestRecordKeysSortByKeyAndThenByTag(t *testing.T) {
	var previous []byte
	for _, key := range []string{"k", "k\x00", "k\x00\x01", "k\x00\xff", "k\x01", "k1", "k10"} {
		for _, tag := range []uint64{0, 1<<64 - 1} {
			ref := object.Ref{Partition: 1, Bucket: "b", Key: key}
			row := AppendRecord(nil, ref, tag)
			if string(row) <= string(previous) {
				t.Errorf("%q does not sort after %q", row, previous)
			}
			previous = row

			if gotRef, gotTag, err := ParseRecord(row); gotRef != ref || gotTag != tag || err != nil {
				t.Errorf("%q is parsed as %v, %d, %v", row, gotRef, gotTag, err)
			}
		}
	}
}
