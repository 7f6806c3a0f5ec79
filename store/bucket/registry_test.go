package bucket

import (
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/store/datatype"
	"starling/store/object"
	"starling/store/version"
)

func writer(n byte) [16]byte { return [16]byte{15: n} }

// randomRecord draws from few values, so that different records often have the same version.
func randomRecord(r *rand.Rand, name string) Record {
	rec := Record{
		Name:        name,
		Incarnation: uint64(r.IntN(3)),
		Version:     1 + uint64(r.IntN(3)),
		Writer:      writer(byte(r.IntN(2))),
	}

	rec.Declared = rec.Incarnation == 0 || r.IntN(2) == 0
	if rec.Declared {
		rec.Properties = randomProperties(r)
		for i := range rec.versions {
			rec.versions[i] = propertyVersion{uint64(r.IntN(3)), uint32(r.IntN(2))}
		}
	} else {
		rec.RefusesWrites = r.IntN(2) == 0
	}

	rec.extra = []string{"", "\xf2\x01\x03new"}[r.IntN(2)]
	return rec
}

func randomProperties(r *rand.Rand) Properties {
	return Properties{
		Mode:          randomMode(r),
		Level:         []string{"", "one", "all"}[r.IntN(3)],
		R:             uint32(r.IntN(2)),
		W:             uint32(r.IntN(2)),
		TTL:           []time.Duration{0, MinTTL, MaxTTL}[r.IntN(3)],
		MaxSiblings:   uint32(r.IntN(2) * MaxSiblings),
		MaxValueBytes: uint64(r.IntN(2) * MaxValueBytes),
		MaxBytes:      uint64(r.IntN(2)) * MaxQuotaBytes,
	}
}

func randomRegistry(r *rand.Rand) (g Registry) {
	for _, name := range []string{"A", "b", "b-1", "c"} {
		if r.IntN(3) > 0 {
			g = append(g, randomRecord(r, name))
		}
	}
	return g
}

func TestMergeLaws(t *testing.T) {
	seed := rand.Uint64()
	r := rand.New(rand.NewPCG(seed, 0))
	t.Logf("seed %d", seed)

	same := func(what string, a, b Registry) {
		t.Helper()
		if !reflect.DeepEqual(a, b) {
			t.Fatalf("%s: the registries differ:\n%+v\n%+v", what, a, b)
		}
	}

	for range 2000 {
		a, b, c := randomRegistry(r), randomRegistry(r), randomRegistry(r)
		ab := Merge(a, b)
		same("idempotent", Merge(a, a), a)
		same("commutative", ab, Merge(b, a))
		same("associative", Merge(ab, c), Merge(a, Merge(b, c)))
		same("absorbing", Merge(ab, a), ab)
		if err := ab.Validate(); err != nil {
			t.Fatal(err)
		}
	}
}

// Nodes declare buckets, drop them and gossip in random order. They must agree with a naive model
// that keeps every received record and picks the latest. Everything stored before a drop is gone.
func TestRandomHistoriesMatchModel(t *testing.T) {
	seed := rand.Uint64()
	r := rand.New(rand.NewPCG(seed, 0))
	t.Logf("seed %d", seed)

	for range 100 {
		var nodes [3]Registry
		var heard [3][]Record
		for range 40 {
			n := r.IntN(3)
			before := nodes[n]
			if r.IntN(3) == 0 {
				from := r.IntN(3)
				nodes[n] = Merge(nodes[n], nodes[from])
				heard[n] = append(heard[n], heard[from]...)
			} else {
				rec := before.Find([]string{"a", "b"}[r.IntN(2)])
				if r.IntN(3) == 0 {
					rec = rec.Drop(writer(byte(n)))
				} else {
					p := randomProperties(r)
					if modeRank(p.Mode) < modeRank(rec.Properties.Mode) { // The API refuses such a change.
						p.Mode = rec.Properties.Mode
					}
					rec = rec.Declare(p, writer(byte(n)))
				}

				next, err := before.With(rec)
				if err != nil {
					t.Fatal(err)
				}
				if err := CheckTransition(before, next); err != nil || next.Find(rec.Name) != rec {
					t.Fatalf("%+v to %+v: %v", before, next, err)
				}
				nodes[n], heard[n] = next, append(heard[n], rec)
			}

			checkHeard(t, nodes[n], heard[n])
			checkForward(t, before, nodes[n])
		}

		all := Merge(nodes[0], Merge(nodes[1], nodes[2]))
		checkHeard(t, all, slices.Concat(heard[:]...))
	}
}

// rankOf returns the numbers by which the model orders the records of a bucket.
func rankOf(r Record) []uint64 {
	bit := map[bool]uint64{true: 1}
	return []uint64{
		r.Incarnation, bit[r.Declared], bit[r.RefusesWrites],
		uint64(modeRank(r.Properties.Mode)), r.Version, uint64(r.Writer[15]),
	}
}

// checkHeard compares a registry with the records that were merged into it.
func checkHeard(t *testing.T, g Registry, heard []Record) {
	t.Helper()
	for _, name := range []string{"a", "b"} {
		want := Record{Name: name}
		for _, rec := range heard {
			if rec.Name != name {
				continue
			}
			if slices.Compare(rankOf(rec), rankOf(want)) > 0 {
				want = rec
			}
		}

		for _, rec := range heard {
			for i, p := range versionedProperties {
				if rec.Name == name && rec.Incarnation == want.Incarnation &&
					rec.versions[i].compare(want.versions[i]) > 0 {
					p.assign(&want.Properties, &rec.Properties)
					want.versions[i] = rec.versions[i]
				}
			}
		}

		if got := g.Find(name); got != want {
			t.Fatalf("%+v, want %+v of %+v", got, want, heard)
		}

		for i := range want.Incarnation + 2 {
			if gone := g.IsDropped(StoredName(name, i)); gone != (i < want.Incarnation) {
				t.Fatalf("incarnation %d of %d is gone: %v", i, want.Incarnation, gone)
			}
		}
	}
}

// checkForward checks invariants 1 and 4.
func checkForward(t *testing.T, before, after Registry) {
	t.Helper()
	for _, was := range before {
		is := after.Find(was.Name)
		if slices.Compare(rankOf(is), rankOf(was)) < 0 {
			t.Fatalf("%+v fell to %+v", was, is)
		}
	}
}

// A drop wins over a concurrent declaration, and two drops of one incarnation count as one.
func TestDropWinsOverConcurrentDeclare(t *testing.T) {
	was := Record{Name: "b"}.Declare(Properties{Mode: datatype.LWW}, writer(1))
	declared := was.Declare(Properties{Mode: datatype.Map}, writer(9)).
		Declare(Properties{Mode: datatype.Counter}, writer(9))
	dropped := was.Drop(writer(1))
	if got := Merge(Registry{declared}, Registry{dropped}); got[0] != dropped {
		t.Errorf("got %+v", got)
	}

	again := was.Drop(writer(2))
	got := Merge(Registry{dropped}, Registry{again})[0]
	if got != again || got.Incarnation != 1 || got.Declared || got.Properties != (Properties{}) {
		t.Errorf("got %+v", got)
	}
}

func TestEraChangesOnlyAcrossAPurgedDrop(t *testing.T) {
	var g Registry
	change := func(r Record) Record { g = Merge(g, Registry{r}); return r }
	dropAndPurge := func(name string) {
		change(g.Drop(name, writer(1)))
		g = g.Close(map[string]bool{name: true}, writer(1))
		g = g.Purge(writer(1), g.LastChange(), func(string) bool { return false })
	}

	first := change(g.Declare("b", Properties{}, writer(1)))
	dropAndPurge("other")
	if changed := change(g.Declare("b", Properties{R: 1}, writer(1))); changed.Era != first.Era {
		t.Errorf("new properties changed the era from %d to %d", first.Era, changed.Era)
	}

	dropAndPurge("b")
	second := change(g.Declare("b", Properties{}, writer(1)))
	if second.StoredName() != first.StoredName() || second.Era == first.Era {
		t.Errorf("want the same stored name in another era: %+v, then %+v", first, second)
	}
	if decoded, err := Decode(g.Append(nil)); err != nil || decoded.Find("b") != second {
		t.Errorf("decoded %+v, %v", decoded, err)
	}
}

func TestIsDropped(t *testing.T) {
	g := Registry{Record{Name: "b"}.Drop(writer(1)).Drop(writer(1)), Record{Name: "c"}.Declare(Properties{}, writer(1))}
	for stored, want := range map[string]bool{
		"b": true, "b~1": true, "b~2": false, "b~3": false, "c": false,
		"c~1": false, "unknown": false, "unknown~1": false,
		"b~": false, "b~01": false, "": false,
	} {
		if got := g.IsDropped(stored); got != want {
			t.Errorf("IsDropped(%q) returned %v, want %v", stored, got, want)
		}
	}

	if Registry(nil).IsDropped("b") {
		t.Error("a bucket is gone although nothing was dropped")
	}
}

func TestWith(t *testing.T) {
	b := Record{Name: "b"}.Declare(Properties{Mode: datatype.LWW}, writer(1))
	g, err := Registry{b}.With(Record{Name: "a"}.Drop(writer(1)))
	if err != nil || len(g) != 2 || g[0].Name != "a" || g.Find("b") != b {
		t.Fatalf("With returned %+v, %v, want the record a, followed by the unchanged record b", g, err)
	}
	if same, err := g.With(Record{Name: "b", Version: 1, Declared: true}); err != nil || !reflect.DeepEqual(same, g) {
		t.Errorf("a record that is not newer: %+v, %v", same, err)
	}

	for _, bad := range []Record{
		{Name: "a~1", Version: 1, Declared: true},
		b.Declare(Properties{R: MaxReplicas + 1}, writer(1)),
	} {
		if same, err := g.With(bad); !errors.Is(err, ErrInvalid) || !reflect.DeepEqual(same, g) {
			t.Errorf("With(%+v) returned %+v, %v, want the unchanged registry and ErrInvalid", bad, same, err)
		}
	}
}

// Local changes cannot grow the registry beyond MaxRecords. If merges have made it larger, its
// records can still be changed.
func TestRegistryGrowthIsLimited(t *testing.T) {
	some := func(from, n int) (g Registry) {
		for i := range n {
			g = append(g, Record{Name: numbered(from + i)}.Declare(Properties{}, writer(1)))
		}
		return g
	}

	g, err := some(0, MaxRecords-1).With(some(MaxRecords, 1)[0])
	if err != nil || len(g) != MaxRecords {
		t.Fatalf("%d records, %v", len(g), err)
	}

	one := some(2*MaxRecords, 1)[0]
	if full, err := g.With(one); !errors.Is(err, ErrInvalid) || len(full) != MaxRecords {
		t.Errorf("%d records, %v", len(full), err)
	}
	if err := CheckTransition(g, Merge(g, Registry{one})); !errors.Is(err, ErrInvalid) ||
		!strings.Contains(err.Error(), "4096 buckets") {
		t.Errorf("a step beyond the bound: %v", err)
	}

	merged := Merge(g, some(5*MaxRecords, 10))
	changed, err := merged.With(merged[3].Drop(writer(2)))
	if err != nil || len(changed) != MaxRecords+10 || changed[3].Incarnation != 1 {
		t.Errorf("changing a merged record: %d records, %v", len(changed), err)
	}
	if err := CheckTransition(merged, changed); err != nil {
		t.Error(err)
	}
	if _, err := merged.With(one); !errors.Is(err, ErrInvalid) {
		t.Errorf("growth beyond the bound: %v", err)
	}
}

func TestCheckTransition(t *testing.T) {
	a := Record{Name: "a"}.Declare(Properties{Mode: datatype.LWW}, writer(1))
	b := Record{Name: "b"}.Declare(Properties{}, writer(1)).Declare(Properties{}, writer(1))
	from := Registry{a, b}
	for _, tc := range []struct {
		what string
		to   Registry
		ok   bool
	}{
		{"nothing", from, true},
		{"another version", Registry{a, b.Declare(Properties{Mode: datatype.Map}, writer(1))}, true},
		{"a drop", Registry{a.Drop(writer(1)), b}, true},
		{"a new bucket", Registry{a, b, Record{Name: "c"}.Drop(writer(1))}, true},
		{"one record lost", Registry{b}, false},
		{"all records lost", nil, false},
		{"an older version", Registry{a, Record{Name: "b"}.Declare(Properties{}, writer(1))}, false},
		{"several versions ahead", Registry{a, {Name: "b", Version: 9, Declared: true}}, true},
		{"other content", Registry{Record{Name: "a"}.Declare(Properties{Mode: datatype.Map}, writer(1)), b}, false},
		{"another writer", Registry{Record{Name: "a"}.Declare(Properties{Mode: datatype.LWW}, writer(2)), b}, false},
		{"order", Registry{b.Declare(Properties{}, writer(1)), a}, false},
		{"out of bounds", Registry{a, b.Declare(Properties{TTL: 1}, writer(1))}, false},
	} {
		if err := CheckTransition(from, tc.to); (err == nil) != tc.ok || err != nil && !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: CheckTransition returned %v, want valid=%v, and ErrInvalid if invalid", tc.what, err, tc.ok)
		}
	}

	err := CheckTransition(Registry{a.Drop(writer(1))}, Registry{a.Declare(Properties{}, writer(1))})
	if !errors.Is(err, ErrInvalid) {
		t.Errorf("an older incarnation: %v", err)
	}
}

func randomMode(r *rand.Rand) datatype.Mode {
	names := datatype.ModeNames()
	m, _ := datatype.ParseMode(names[r.IntN(len(names))]) // Every listed name is valid.
	return m
}

// A member that has missed the change to lww must not undo it by changing another property.
func TestModeWinsOverAConcurrentDeclaration(t *testing.T) {
	base := Record{Name: "b"}.Declare(Properties{}, writer(1))
	lww := base.Declare(Properties{Mode: datatype.LWW}, writer(1))
	other := base.Declare(Properties{W: 1}, writer(2)).Declare(Properties{TTL: time.Hour}, writer(2))

	want := Properties{Mode: datatype.LWW, TTL: time.Hour}
	if got := Merge(Registry{other}, Registry{lww}).Find("b").Properties; got != want {
		t.Errorf("the merged properties are %+v, want %+v", got, want)
	}
}

// Source: "Dropping a bucket" in docs/design/buckets.md.
func TestConcurrentFirstDeclarationsRevealNoOverwrittenValue(t *testing.T) {
	o := object.Object{Siblings: []object.Sibling{
		{Dot: version.Dot{Actor: 1, Seq: 1}, ModifiedMS: 1, Value: []byte("9")},
		{Dot: version.Dot{Actor: 2, Seq: 1}, ModifiedMS: 2, Value: []byte("1")},
		{Dot: version.Dot{Actor: 3, Seq: 1}, ModifiedMS: 3, Value: []byte("5")},
	}}

	for _, used := range []datatype.Mode{datatype.LWW, datatype.Redis} {
		for _, other := range []datatype.Mode{datatype.Counter, datatype.Map} {
			first := Record{Name: "b"}.Declare(Properties{Mode: used}, writer(1))
			second := Record{Name: "b", Version: 7}.Declare(Properties{Mode: other}, writer(2))

			mode := Merge(Registry{first}, Registry{second}).Find("b").Properties.Mode
			if live := datatype.Read(mode, o, 4).Live; len(live) != 1 || string(live[0].Value) != "5" {
				t.Errorf("%s against %s: the key reads %+v", used, other, live)
			}
		}
	}
}
