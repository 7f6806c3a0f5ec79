package bucket

import (
	"reflect"
	"testing"
	"time"

	"starling/store/datatype"
)

// updated returns g after the writer w has changed the properties of the bucket b.
func updated(g Registry, w byte, change func(*Properties)) Registry {
	p := g.Find("b").Properties
	change(&p)
	return Merge(g, Registry{g.Declare("b", p, writer(w))})
}

// Source: "Creating and configuring a bucket" in docs/build/buckets.md.
func TestConcurrentChangesOfDifferentPropertiesBothHold(t *testing.T) {
	// The literal has no field names, so that a new property must be added to this test.
	set := Properties{
		datatype.Redis, "one", 1, 2, time.Hour, 3, 4, 5, SloppyTrue, time.Minute, true, "", `{"a":["/a"]}`, "",
	}
	unset := Properties{Mode: datatype.Redis}

	for from, to := range map[Properties]Properties{unset: set, set: unset} {
		base := updated(nil, 1, func(p *Properties) { *p = from })
		change := func(field int) func(*Properties) {
			return func(p *Properties) { reflect.ValueOf(p).Elem().Field(field).Set(reflect.ValueOf(to).Field(field)) }
		}

		for i := range reflect.TypeOf(to).NumField() {
			for j := range reflect.TypeOf(to).NumField() {
				first := updated(base, 1, change(i))
				got := Merge(first, updated(base, 2, change(j))).Find("b")
				want := updated(first, 2, change(j)).Find("b")
				if got.Properties != want.Properties || got.Validate() != nil {
					t.Errorf("fields %d and %d: got %+v, want %+v", i, j, got, want.Properties)
				}
			}
		}
	}
}

func TestNewLinkKeepsConcurrentPropertiesAndItsFeed(t *testing.T) {
	for _, tc := range []struct{ before, chosen, want time.Duration }{
		{0, 0, defaultLinkRetention},
		{0, time.Hour, time.Hour},
		{time.Hour, 0, defaultLinkRetention},
	} {
		base := updated(nil, 1, func(p *Properties) { p.Changes = tc.before })
		changed := updated(base, 1, func(p *Properties) { p.Changes, p.W = tc.chosen, 1 })

		got := Merge(changed, Registry{base.DeclareLink("b", waitingLink, writer(2))}).Find("b")
		if got.Link != waitingLink || got.Properties != (Properties{Changes: tc.want, W: 1}) || got.Validate() != nil {
			t.Errorf("%+v: got %+v", tc, got)
		}
	}
}

func TestMultiEndsWithTheModeThatAllowsIt(t *testing.T) {
	redis := updated(nil, 1, func(p *Properties) { p.Mode, p.MultiBatch = datatype.Redis, true })
	lww := updated(nil, 2, func(p *Properties) { p.Mode = datatype.LWW })

	if got := Merge(redis, lww).Find("b").Properties; got != (Properties{Mode: datatype.LWW}) {
		t.Errorf("got %+v", got)
	}
}
