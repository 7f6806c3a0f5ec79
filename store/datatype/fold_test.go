package datatype

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// bitSet is a mode for tests whose join is the bitwise OR of integers. Unlike a maximum, its result
// shows every value that was folded in.
const bitSet Mode = 200

func init() {
	Register(bitSet, "bit-set", fold{
		mode: bitSet,
		join: func(a, b decimal) decimal {
			d, err := parseDecimal(fmt.Sprint(bitsOf(string(a.append(nil))) | bitsOf(string(b.append(nil)))))
			must(err)
			return d
		},
	})
}

// bitsOf returns the union of values of the mode bitSet.
func bitsOf(values ...string) (set uint64) {
	for _, v := range values {
		n, err := strconv.ParseUint(v, 10, 64)
		must(err)
		set |= n
	}
	return set
}

func TestPutMergesWithStoredValue(t *testing.T) {
	for _, tc := range []struct {
		mode        Mode
		first, then string
		want        string
	}{
		{Max, "1.50", "1.5", "1.5"},
		{Max, " 7 ", "-8", "7"},
		{Min, "7", "-8", "-8"},
		{Max, "9007199254740993", "9007199254740992", "9007199254740993"},
		{Max, "1e-400", "0", "1e-400"},
		{Min, "1e400", "1.0e401", "1e400"},
	} {
		for _, values := range [][2]string{{tc.first, tc.then}, {tc.then, tc.first}} {
			r := &replica{actor: 1}
			write(t, tc.mode, r, nil, value(values[0]), 1)
			write(t, tc.mode, r, nil, value(values[1]), 2)
			wantView(t, Read(tc.mode, r.object, 3), tc.want, "")
			if n := len(r.object.Siblings); n != 1 {
				t.Errorf("%d siblings", n)
			}
		}

		a, b := &replica{actor: 1}, &replica{actor: 2}
		write(t, tc.mode, a, nil, value(tc.first), 1)
		write(t, tc.mode, b, nil, value(tc.then), 2)
		wantView(t, Read(tc.mode, object.Merge(a.object, b.object), 3), tc.want, "")
	}
}

func TestFoldingPutReplacesOnlyObservedValues(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	write(t, bitSet, a, nil, value("3"), 1)
	seen := a.object.Vector
	b.object = a.object
	write(t, bitSet, a, seen, value("2"), 2)
	wantView(t, Read(bitSet, a.object, 3), "2", "")

	// Another writer with the same context writes concurrently.
	c, d := &replica{actor: 3}, &replica{actor: 4}
	write(t, bitSet, c, nil, value("4"), 2)
	write(t, bitSet, d, seen, value("8"), 2)
	all := object.Merge(object.Merge(a.object, c.object), d.object)
	wantView(t, Read(bitSet, all, 3), "14", "")

	// A write with that reader's context leaves one sibling.
	a.object = all
	write(t, bitSet, a, all.Vector, value("0"), 4)
	wantView(t, Read(bitSet, a.object, 5), "0", "")
}

// If other values were folded into a put, the returned context does not cover them.
func TestReplyAfterFolding(t *testing.T) {
	r := &replica{actor: 1}
	write(t, Max, r, nil, value("7"), 1)
	c := write(t, Max, r, nil, value("5"), 2)
	write(t, Max, r, c, value("6"), 3)
	wantView(t, Read(Max, r.object, 4), "7", "")

	// If no folded value affected the result, the context does cover them.
	c = write(t, Max, r, r.object.Vector, value("2"), 5)
	write(t, Max, r, c, value("1"), 6)
	wantView(t, Read(Max, r.object, 7), "1", "")

	c = write(t, Max, r, nil, value("3"), 8)
	write(t, Max, r, c, value("2"), 9)
	wantView(t, Read(Max, r.object, 10), "2", "")

	// The context returned by a delete covers the delete, as in other modes.
	c = write(t, Max, r, r.object.Vector, object.Sibling{Tombstone: true}, 11)
	write(t, Max, r, c, value("0"), 12)
	if n := len(r.object.Siblings); n != 1 {
		t.Errorf("%d siblings after a put over a delete", n)
	}
}

// Each attempt of a put may have folded in different values, so all attempts are joined.
func TestAllAttemptsOfAPutAreJoined(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	s := object.Sibling{Value: []byte("16"), Op: opOf(1)}
	write(t, bitSet, a, nil, value("1"), 1)
	write(t, bitSet, b, nil, value("2"), 1)
	write(t, bitSet, a, nil, s, 2)
	reply := write(t, bitSet, b, nil, s, 2)
	both := object.Merge(a.object, b.object)
	wantView(t, Read(bitSet, both, 3), "19", "")

	// Changing the bucket's mode does not hide an attempt either.
	wantView(t, Read(Siblings, both, 3), "17 18", "")
	wantView(t, Read(Max, both, 3), "18", "")

	b.object = both
	write(t, bitSet, b, reply, value("32"), 4)
	wantView(t, Read(bitSet, b.object, 5), "51", "")
}

// Values written before the bucket had its mode remain as siblings of the merged value, until a
// write with their context supersedes them.
func TestValuesThatMismatchTheMode(t *testing.T) {
	r := &replica{actor: 1}
	write(t, Siblings, r, nil, value("text"), 1)
	write(t, Siblings, r, nil, object.Sibling{Value: []byte("other"), Op: opOf(1)}, 1)
	write(t, Max, r, nil, value("1"), 2)
	write(t, Max, r, nil, value("2"), 3)
	wantView(t, Read(Max, r.object, 4), "2 text other", "")

	write(t, Max, r, r.object.Vector, value("1"), 5)
	wantView(t, Read(Max, r.object, 6), "1", "")
}

// Dead siblings are not folded in, and do not accumulate.
func TestDeadSiblings(t *testing.T) {
	r := &replica{actor: 1}
	other := &replica{actor: 2}
	write(t, bitSet, other, nil, object.Sibling{Tombstone: true}, 1)
	write(t, bitSet, r, nil, object.Sibling{Value: []byte("1"), ExpiresMS: 10}, 1)
	r.object = object.Merge(r.object, other.object)
	wantView(t, Read(bitSet, r.object, 9), "1", "")
	wantView(t, Read(bitSet, r.object, 10), "", "")

	write(t, bitSet, r, nil, object.Sibling{Value: []byte("2"), ExpiresMS: 20}, 11)
	wantView(t, Read(bitSet, r.object, 12), "2", "")
	if n := len(r.object.Siblings); n != 1 {
		t.Errorf("%d siblings, want only the new value", n)
	}

	// Folding must not make a value expire early.
	write(t, bitSet, r, nil, object.Sibling{Value: []byte("4"), ExpiresMS: 15}, 12)
	if e := r.object.Siblings[0].ExpiresMS; e != 20 {
		t.Errorf("expires at %d, want 20", e)
	}

	write(t, bitSet, r, nil, value("8"), 13)
	if e := r.object.Siblings[0].ExpiresMS; e != 0 {
		t.Errorf("expires at %d, want never", e)
	}
}

// Values with overlapping lifetimes expire together. A value that expired earlier does not return.
func TestConcurrentValuesExpireTogether(t *testing.T) {
	part := func(item string, actor version.Actor, atMS, expiresMS int64) object.Object {
		r := &replica{actor: actor}
		write(t, bitSet, r, nil, object.Sibling{Value: []byte(item), ModifiedMS: atMS, ExpiresMS: expiresMS}, atMS)
		return r.object
	}

	brief := part("1", 1, 1, 10)
	bridge := part("2", 2, 8, 20)
	long := part("4", 3, 15, 100)

	both := object.Merge(brief, long)
	all := object.Merge(object.Merge(brief, long), bridge)
	for _, tc := range []struct {
		o     object.Object
		nowMS int64
		want  string
	}{
		{both, 15, "4"},
		{all, 15, "7"},
		{all, 99, "7"},
		{all, 100, ""},
	} {
		wantView(t, Read(bitSet, tc.o, tc.nowMS), tc.want, "")
	}

	// A put folds in every value that contributes to a read and that its context does not cover,
	// even if the value has expired.
	r := &replica{actor: 4, object: all}
	write(t, bitSet, r, long.Vector, value("8"), 50)
	wantView(t, Read(bitSet, r.object, 200), "11", "")
	if n := len(r.object.Siblings); n != 1 {
		t.Errorf("%d siblings", n)
	}
}

func TestMergedValueHasNewestMetadataAndLatestExpiry(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	write(t, Max, a, nil, object.Sibling{Value: []byte("9"), ModifiedMS: 5, ExpiresMS: 100, ContentType: "old"}, 5)
	write(t, Max, b, nil, object.Sibling{Value: []byte("3"), ModifiedMS: 6, ExpiresMS: 50, ContentType: "new"}, 6)
	s := Read(Max, object.Merge(a.object, b.object), 7).Live[0]
	if s.Dot.Actor != 2 || s.ModifiedMS != 6 || s.ExpiresMS != 100 ||
		s.ContentType != jsonType || string(s.Value) != "9" {
		t.Errorf("shown is %+v", s)
	}
}

func TestCheck(t *testing.T) {
	for _, tc := range []struct {
		mode  Mode
		value string
		fits  bool
	}{
		{Siblings, "\xff", true}, {LWW, "", true},
		{Counter, "1", false},
		{Max, "1", true}, {Min, " -1.5e3\n", true}, {Max, `"1"`, false}, {Max, "", false},
		{Max, "01", false}, {Max, "1 2", false}, {Max, "NaN", false}, {Min, "[1]", false},
		{Max, "1e1000000000", false}, {Max, "1e999999999", true}, {Max, "1e99999999999999999999", false},
		{Max, strings.Repeat("9", MaxDigits), true}, {Max, strings.Repeat("9", MaxDigits+1), false},
		{Max, "0." + strings.Repeat("0", 5000) + "1", true},
	} {
		switch err := tc.mode.Type().Check([]byte(tc.value)); {
		case tc.fits && err != nil:
			t.Errorf("%s %.40q: %v", tc.mode, tc.value, err)
		case !tc.fits:
			wantErr(t, err, ErrModeMismatch)
			if len(tc.value) > 5000 {
				continue // Exceeding the limit once is enough.
			}
			_, _, err = applyPut(tc.mode, object.Object{}, nil, value(tc.value), 1)
			wantErr(t, err, ErrModeMismatch)
		}
	}
}
