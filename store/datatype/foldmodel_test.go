package datatype

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// A lifetime is the period that the TTL of one put covers.
type lifetime struct{ fromMS, untilMS int64 }

// visiblePuts is an oracle that forgets nothing. Of the puts whose bits are in known, it returns
// those since which the key has had a value in every millisecond.
func visiblePuts(puts []lifetime, known uint64, nowMS int64) (visible uint64) {
	for atMS, isOlder := nowMS, true; isOlder; atMS-- {
		isOlder = false
		for i, p := range puts {
			if known>>i&1 == 1 && p.fromMS <= atMS && atMS < p.untilMS {
				visible |= 1 << i
				isOlder = isOlder || p.fromMS < atMS
			}
		}
	}
	return visible
}

// expiring returns a value with enough metadata for the store to consider dropping it.
func expiring(n uint64, expiresMS int64) object.Sibling {
	return object.Sibling{
		Value:     fmt.Append(nil, n),
		Meta:      []object.Field{{Name: "replay", Value: strings.Repeat("x", 150)}},
		ExpiresMS: expiresMS,
	}
}

// A replica never shows a put that has expired. It shows all others, unless some replica has had
// more expired values than a put keeps.
func TestFoldRenewalsMatchOracle(t *testing.T) {
	forSeeds(t, 10**runsFlag, func(seed uint64) error {
		c := newCluster(seed)
		known := map[*replica]uint64{}
		isExact := true
		var puts []lifetime

		for step := range 60 {
			c.nowMS += c.rand.Int64N(4)
			r, other := c.any(), c.any()
			r.object = r.object.DropExpired(c.nowMS)
			bit, untilMS := uint64(1)<<len(puts), c.nowMS+1+c.rand.Int64N(15)

			switch c.rand.IntN(6) {
			case 0, 1:
				r.object, bit = object.Merge(r.object, other.object), known[other]
			case 2: // A fallback stores the put without Apply, and sweeps its hint.
				hint := &replica{actor: c.newActor()}
				write(t, Siblings, hint, nil, expiring(bit, untilMS), c.nowMS)
				r.object = object.Merge(r.object, hint.object.DropExpired(untilMS+1))
				puts = append(puts, lifetime{c.nowMS, untilMS})
			default:
				var context version.Vector
				if v := Read(bitSet, other.object, c.nowMS); len(v.Live) == 0 && known[other]&^known[r] == 0 {
					context = v.Context
				}

				isExact = isExact && len(r.object.Siblings) <= maxLapsed
				write(t, bitSet, r, context, expiring(bit, untilMS), c.nowMS)
				puts = append(puts, lifetime{c.nowMS, untilMS})
			}

			known[r] |= bit
			got, want := bitsOf(shown(Read(bitSet, r.object, c.nowMS))...), visiblePuts(puts, known[r], c.nowMS)
			if got&^want != 0 || isExact && got != want {
				return fmt.Errorf("step %d: read %b, want %b", step, got, want)
			}
		}

		return nil
	})
}

func TestFoldRenewalsWithContextsFormAChain(t *testing.T) {
	a, b := &replica{actor: 1}, &replica{actor: 2}
	write(t, Max, a, nil, expiring(100, 5), 1)
	for nowMS := int64(2); nowMS < 50; nowMS += 3 {
		write(t, Max, b, b.object.Vector, expiring(5, nowMS+5), nowMS)
	}
	wantView(t, Read(Max, object.Merge(a.object, b.object), 50), "100", "")
}

func TestFoldKeepsOnlyTheLatestOfEqualExpiredValues(t *testing.T) {
	r := &replica{actor: 1}
	for nowMS := int64(10); nowMS <= 1000; nowMS += 10 {
		write(t, Max, r, nil, expiring(1, nowMS+5), nowMS)
	}

	isOld := func(s object.Sibling) bool { return s.ModifiedMS < 1000-10*recentLapsed }
	if s := r.object.Siblings; len(s) != recentLapsed+1 || slices.ContainsFunc(s, isOld) {
		t.Errorf("the key stores %+v", r.object.WithoutValues())
	}

	// The lifetime of another bucket's key does not renew the expired values in a backup.
	if s := Max.Type().Contribute(Restoration{Saved: r.object, Origin: Origin{BeganMS: 1001}}); len(s) != 1 {
		t.Errorf("a backup contributes %d values, want 1", len(s))
	}
}

func TestFoldRenewalSurvivesManyExpiries(t *testing.T) {
	for name, tc := range map[string]struct {
		valueAt func(nowMS int64) int64
		sinceMS int64
		want    string
	}{
		"older maxima stay hidden":  {func(ms int64) int64 { return max(1, 100-ms) }, 31, "70"},
		"the values keep falling":   {func(ms int64) int64 { return 9000 - ms }, 11, "8990"},
		"the renewal is not so old": {func(ms int64) int64 { return 9000 - ms }, 4801, "4200"},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := &replica{actor: 1}, &replica{actor: 2}
			write(t, Max, b, nil, expiring(0, 9000), tc.sinceMS)
			for nowMS := int64(10); nowMS <= 5000; nowMS += 10 {
				write(t, Max, a, nil, expiring(uint64(tc.valueAt(nowMS)), nowMS+5), nowMS)
				wantView(t, Read(Max, a.object, nowMS), fmt.Sprint(tc.valueAt(nowMS)), "")
			}

			if n := len(a.object.Siblings); n > maxLapsed+1 {
				t.Errorf("the key has %d siblings", n)
			}
			wantView(t, Read(Max, object.Merge(a.object, b.object), 5001), tc.want, "")
		})
	}
}

func TestMergedBackupDoesNotRenewAnExpiredMaximum(t *testing.T) {
	r, source := &replica{actor: 1}, &replica{actor: 2}
	write(t, Max, source, nil, expiring(7, 100), 1)
	write(t, Max, r, nil, expiring(100, 5), 2)
	write(t, Max, r, nil, expiring(3, 100), 10)

	restorer := Restorer{Origin: NewOrigin("source", "destination", "backup", 15), NowMS: 20}
	merged, _ := restorer.Merge(Max, r.object, source.object)
	wantView(t, Read(Max, merged, 20), "7", "")
	wantView(t, Read(Max, object.Merge(r.object, merged), 20), "7", "")
}
