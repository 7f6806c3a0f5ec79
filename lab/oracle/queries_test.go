package oracle

import (
	"testing"
	"time"
)

var byTag = Index{Name: "by_tag", Fields: [2]Field{Tags, Rank}}

// A queryFixture is a history whose calls follow each other, and take a second each.
type queryFixture struct {
	*QueryHistory
	now time.Duration
	// a and b match the fixture's query, in this order. old is the value that a has replaced.
	old, a, b Row
}

func newQueryFixture(mode Mode) *queryFixture {
	f := &queryFixture{QueryHistory: NewQueryHistory(History{Timeout: time.Second}, mode)}
	f.old = f.put("a", 1)
	f.a = f.put("a", 2, 4)
	f.b = f.put("b", 3)
	return f
}

func (f *queryFixture) call(kind Kind, key string) Call {
	f.now += 2 * time.Second
	return Call{Kind: kind, Level: Strict, Key: key, Blind: true, Outcome: Acknowledged, Ended: f.now + time.Second}
}

func (f *queryFixture) put(key string, tags ...int) Row {
	c := f.call(Put, key)
	_, d := f.BeginWrite(c, Document{Rank: 1, Color: 1, Tags: tags}, f.now)
	return Row{key, []Document{d}}
}

func (f *queryFixture) writeOf(row Row) *Call { return f.Calls[row.Values[0].ID-1] }

// query adds a complete iteration over the tags below 5, with a page for each row.
func (f *queryFixture) query(rows ...Row) *Iteration {
	it := &Iteration{Query: Query{Index: byTag, Bounds: []Condition{{Tags, "<", 5}}, Limit: 1, AllowsPartial: true}}
	for i, row := range rows {
		c := f.call(Search, "")
		it.Pages = append(it.Pages, Page{Call: f.Begin(c, f.now), Rows: []Row{row}, IsComplete: i == len(rows)-1})
	}

	f.Iterations = append(f.Iterations, it)
	return it
}

func TestQueryRules(t *testing.T) {
	for _, tc := range []struct {
		name string
		want Rule
		play func(*queryFixture)
	}{
		{"all rows", "", func(f *queryFixture) { f.query(f.a, f.b) }},
		{"wrong order", Mislisted, func(f *queryFixture) { f.query(f.b, f.a) }},
		{"a row at its second position", Mislisted, func(f *queryFixture) { f.query(f.a, f.b, f.a) }},
		{"a row that does not match", Mislisted, func(f *queryFixture) { f.query(f.a, f.b, f.put("c", 5)) }},
		{"a lost mark", Mislisted, func(f *queryFixture) { f.query(f.a, f.b).Pages[0].IsPartial = true }},
		{"another key's value", Invented, func(f *queryFixture) { f.query(f.a, Row{"c", f.b.Values}) }},
		{"a replaced value", Stale, func(f *queryFixture) { f.query(f.old, f.b) }},
		{"a replaced value at level one", "", func(f *queryFixture) { f.query(f.old, f.b).Pages[0].Level = One }},
		{"an expired value", Expiry, func(f *queryFixture) {
			f.writeOf(f.old).TTL, f.writeOf(f.a).TTL = time.Second, time.Second
			f.query(f.a, f.b)
		}},
		{"a missing row", Omitted, func(f *queryFixture) { f.query(f.a) }},
		{"a missing row of a partial page", "", func(f *queryFixture) { f.query(f.a).Pages[0].IsPartial = true }},
		{"a row of a later page", "", func(f *queryFixture) { f.query(f.a).Pages[0].IsComplete = false }},
		{"a skipped row", Omitted, func(f *queryFixture) { f.query(f.b).Pages[0].IsComplete = false }},
		{"a missing row that a failed write may have moved", "", func(f *queryFixture) {
			f.writeOf(f.put("b", 1)).Outcome = Unknown
			f.query(f.a)
		}},
		{"a missing row that a failed write cannot have moved", Omitted, func(f *queryFixture) {
			f.writeOf(f.put("b", 3)).Outcome = Unknown
			f.query(f.a)
		}},
	} {
		for _, mode := range []Mode{SiblingsMode, LWWMode, MapMode, LinearizableMode} {
			f := newQueryFixture(mode)
			tc.play(f)

			var got Violation
			if found := f.Check(); len(found) > 0 {
				got = found[0]
			}
			if got.Rule != tc.want {
				t.Errorf("%s, in mode %s: got the violation %q, want %q", tc.name, mode, got, tc.want)
			}
		}
	}
}

func TestQueriesAndCountsMustEqualAScan(t *testing.T) {
	f := newQueryFixture(SiblingsMode)
	scan := []Row{f.a, f.b, f.put("c", 5)}

	it := f.query(f.a, f.b)
	if v := f.CompareWithScan(it, scan); v != nil {
		t.Errorf("a correct query has the violation %v", v)
	}
	if f.CompareWithScan(f.query(f.a), scan) == nil || f.CompareWithScan(it, scan[:1]) == nil {
		t.Error("a missing or an extra row was accepted")
	}

	for count := 2; count <= 4; count++ {
		if v := f.CheckCount(it.Pages[0].Call, Query{Index: byTag}, count, false, scan); (v == nil) != (count == 3) {
			t.Errorf("a count of %d for 3 documents has the violation %v", count, v)
		}
	}
}
