package store

import (
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/internal/keys"
	"starling/store/merkle"
	"starling/store/object"
	"starling/store/version"
)

// hinting returns options for a store with space for hints.
func hinting(fs vfs.FS) Options {
	o := small(fs)
	o.HintsMaxBytes = 1 << 30
	o.HintsMaxTargetBytes = 1 << 30
	return o
}

// testTarget returns a node ID whose prefix looks like a partition number.
func testTarget(n int) [16]byte { return [16]byte{3: byte(n), 15: 0xff} }

// hintName identifies one hint row.
type hintName struct {
	target [16]byte
	ref    object.Ref
}

func mustPutHint(t testing.TB, s *Store, name hintName, c version.Vector, sib object.Sibling) object.WriteResult {
	t.Helper()
	w, err := s.hints.Put(name.target, name.ref, c, sib)
	if err == nil {
		err = w.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}

	return w
}

func mustMergeHint(t testing.TB, s *Store, name hintName, o object.Object) object.WriteResult {
	t.Helper()
	w, err := s.hints.Merge(name.target, name.ref, o)
	if err == nil {
		err = w.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}

	return w
}

func mustDropHint(t testing.TB, s *Store, name hintName, o object.Object) {
	t.Helper()
	dropped, err := s.hints.Drop(name.target, name.ref, o.Hash(name.ref.Bucket, name.ref.Key))
	if err != nil || !dropped {
		t.Fatalf("dropped %v: %v", dropped, err)
	}
}

// hintOf returns a hint's object, or the zero object if the hint does not exist.
func hintOf(t testing.TB, s *Store, name hintName) object.Object {
	t.Helper()
	hints, err := s.hints.ForKey(name.ref)
	if err != nil {
		t.Fatal(err)
	}

	for _, h := range hints {
		if h.Target == name.target {
			return h.Object
		}
	}
	return object.Object{}
}

// checkHints scans all hint rows, and compares them with the totals in memory and on disk
// (invariant 8) and with the results of Hints.Scan and Hints.ForKey. It returns the hints.
func checkHints(t testing.TB, s *Store) map[hintName]object.Object {
	t.Helper()
	hints := make(map[hintName]object.Object)
	rows := map[[16]byte]hintTotals{}
	onDisk := map[[16]byte]hintTotals{}
	inMemory := map[[16]byte]hintTotals{}

	visitKind(t, s, keys.KindHint, func(key, value []byte) {
		target, ref, err := keys.ParseHint(key)
		if err != nil {
			t.Fatal(err)
		}

		o, err := object.Decode(append([]byte{}, value...))
		if err != nil || o.Absent() {
			t.Fatalf("hint %x holds %v, %v", key, o, err)
		}

		rows[target] = rows[target].plus(hintTotals{1, int64(len(key) + len(value))})
		hints[hintName{target, ref}] = o
	})

	visitKind(t, s, keys.KindTotals, func(key, value []byte) {
		sum, err := decodeLeaf(value)
		if err != nil {
			t.Fatal(err)
		}
		if sum != (merkle.Node{}) {
			onDisk[[16]byte(key[1:])] = hintTotals{int64(sum.Keys), int64(sum.Sum)}
		}
	})

	last := [16]byte{}
	for _, total := range s.hints.Totals() {
		if string(total.Target[:]) <= string(last[:]) {
			t.Errorf("target %x follows %x", total.Target, last)
		}
		last = total.Target
		inMemory[total.Target] = hintTotals{total.Hints, total.Bytes}
	}

	all := hintTotals{}
	ranged := 0
	for target, want := range rows {
		if onDisk[target] != want || inMemory[target] != want {
			t.Errorf("totals of %x are %+v on disk and %+v in memory, want %+v",
				target, onDisk[target], inMemory[target], want)
		}

		all = all.plus(want)
		for h, err := range s.hints.Scan(target, object.Ref{}) {
			o, ok := hints[hintName{target, h.Ref}]
			if err != nil || h.Target != target || !ok || !o.Equal(h.Object) ||
				!hintOf(t, s, hintName{target, h.Ref}).Equal(o) {
				t.Errorf("hint %+v of %x, %v, want %+v", h, target, err, o)
			}
			ranged++
		}
	}

	if len(onDisk) != len(rows) || len(inMemory) != len(rows) || s.hints.total() != all || ranged != len(hints) {
		t.Errorf(
			"%d targets have hints, %d totals on disk, %d in memory; in all %+v, want %+v; ranged over %d, want %d",
			len(rows), len(onDisk), len(inMemory), s.hints.total(), all, ranged, len(hints))
	}
	return hints
}

// visitKind visits all rows of a kind.
func visitKind(t testing.TB, s *Store, kind byte, visit func(key, value []byte)) {
	t.Helper()
	it, err := s.engine.db.NewIter(&pebble.IterOptions{LowerBound: []byte{kind}, UpperBound: []byte{kind + 1}})
	if err == nil {
		err = visitAll(it, func(key, value []byte) error { visit(key, value); return nil })
	}
	if err != nil {
		t.Fatal(err)
	}
}
