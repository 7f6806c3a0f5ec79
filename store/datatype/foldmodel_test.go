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

// A replica shows exactly the puts that have not expired.
func TestFoldRenewalsMatchOracle(t *testing.T) {
	forSeeds(t, 10**runsFlag, func(seed uint64) error {
		c := newCluster(seed)
		known := map[*replica]uint64{}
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

				write(t, bitSet, r, context, expiring(bit, untilMS), c.nowMS)
				puts = append(puts, lifetime{c.nowMS, untilMS})
			}

			known[r] |= bit
			got, want := bitsOf(shown(Read(bitSet, r.object, c.nowMS))...), visiblePuts(puts, known[r], c.nowMS)
			if got != want {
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

	h := joinHistories(r.object)
	h.unpack()
	if len(r.object.Siblings) != 1 || slices.IndexFunc(h.spans, func(x span) bool { return x.value != "" }) != 98 {
		t.Errorf("the key stores %+v", h)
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
		"older maxima stay hidden":     {func(ms int64) int64 { return max(1, 100-ms) }, 31, "70"},
		"the values keep falling":      {func(ms int64) int64 { return 9000 - ms }, 11, "8990"},
		"the renewal is in the middle": {func(ms int64) int64 { return 9000 - ms }, 2001, "7000"},
		"the renewal is not so old":    {func(ms int64) int64 { return 9000 - ms }, 4801, "4200"},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := &replica{actor: 1}, &replica{actor: 2}
			write(t, Max, b, nil, expiring(0, 9000), tc.sinceMS)
			for nowMS := int64(10); nowMS <= 5000; nowMS += 10 {
				write(t, Max, a, nil, expiring(uint64(tc.valueAt(nowMS)), nowMS+5), nowMS)
				wantView(t, Read(Max, a.object, nowMS), fmt.Sprint(tc.valueAt(nowMS)), "")
			}

			if n := a.object.Size(); n > 500*10 {
				t.Errorf("the key has %d bytes", n)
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

// dropGarbage acts as if a proof had shown that r has all writes from before beforeMS.
func (r *replica) dropGarbage(beforeMS int64) bool {
	u, ok := DropGarbage(r.object, r.object, r.mint(), beforeMS)
	if ok {
		must(r.update(u.Supersedes, u.Sibling))
	}
	return ok
}

// writeAtFallback returns the hint of a fallback that has read only found.
func writeAtFallback(
	actor version.Actor, found object.Object, c version.Vector, s object.Sibling, nowMS int64,
) object.Object {
	hint := &replica{actor: actor}
	s.ModifiedMS = nowMS
	u := ReplaceUnmerged(Mutation{Op: Store(s), Context: c}, found, s)
	u.Sibling.Dot = hint.mint()
	must(hint.update(u.Supersedes, u.Sibling))
	return hint.object
}

// Clients also replace and delete what they have read, at nodes that may lack it. After a merge of
// all replicas, every put that no client has removed must count if the key has been alive since. A
// removed put may count too, because a concurrent put may have merged it into its own value.
func TestFoldRemovalsLoseNoRenewal(t *testing.T) {
	forSeeds(t, 5**runsFlag, func(seed uint64) error {
		c := newCluster(seed)
		var puts, untilRemoved []lifetime
		var removed uint64

		for step := range 50 {
			c.nowMS += 1 + c.rand.Int64N(3)
			r, other := c.any(), c.any()

			switch n := c.rand.IntN(20); {
			case n == 0:
				for _, x := range c.replicas {
					x.object = c.all()
				}
				r.dropGarbage(c.nowMS)
			case n < 5:
				r.object = object.Merge(r.object, other.object)
			default:
				s, endMS := object.Sibling{Tombstone: true}, c.nowMS
				if n > 6 {
					s, endMS = expiring(1<<len(puts), c.nowMS+1+c.rand.Int64N(12)), c.nowMS+1
					puts = append(puts, lifetime{c.nowMS, s.ExpiresMS})
					untilRemoved = append(untilRemoved, puts[len(puts)-1])
				}

				var read View
				if n < 12 {
					read = Read(bitSet, other.object, c.nowMS-c.rand.Int64N(2))
				}

				seen := bitsOf(shown(read)...)
				removed |= seen
				for i := range untilRemoved {
					if seen>>i&1 == 1 {
						untilRemoved[i].untilMS = min(untilRemoved[i].untilMS, endMS)
					}
				}

				if found := []object.Object{{}, c.any().object}[c.rand.IntN(2)]; c.rand.IntN(3) == 0 {
					r.object = object.Merge(r.object, writeAtFallback(c.newActor(), found, read.Context, s, c.nowMS))
				} else {
					write(t, bitSet, r, read.Context, s, c.nowMS)
				}
			}

			got := bitsOf(shown(Read(bitSet, c.all(), c.nowMS))...)
			least, most := visiblePuts(untilRemoved, 1<<60-1, c.nowMS)&^removed, visiblePuts(puts, 1<<60-1, c.nowMS)
			if least&^got != 0 || got&^most != 0 {
				return fmt.Errorf("step %d: read %b, want at least %b and at most %b", step, got, least, most)
			}
		}

		return nil
	})
}

// The correction renews the key, but must not bring back the value that it has replaced.
func TestCorrectionRemovesALapsedMaximum(t *testing.T) {
	for _, hasCopy := range []bool{false, true} {
		r := &replica{actor: 1}
		read := write(t, Max, r, nil, expiring(100, 5), 1)

		var found object.Object
		if hasCopy {
			found = r.object
		}
		hint := writeAtFallback(2, found, read, expiring(5, 100), 2)
		wantView(t, Read(Max, object.Merge(r.object, hint), 3), "5", "")
		if !Reflected(hint).Satisfies(read) {
			t.Error("the hint cannot serve its writer's session")
		}

		write(t, Max, r, nil, expiring(7, 15), 10)
		write(t, Max, r, nil, expiring(1, 25), 20)
		r.object = object.Merge(r.object, hint)
		wantView(t, Read(Max, r.object, 30), "7", "")

		write(t, Max, r, Read(Max, r.object, 30).Context, expiring(2, 100), 30)
		wantView(t, Read(Max, r.object, 31), "2", "")
	}
}

func TestMaximumThatIsDeletedWithoutACopyCanBePurged(t *testing.T) {
	r := &replica{actor: 1}
	read := write(t, Max, r, nil, value("1"), 1)
	r.object = object.Merge(r.object, writeAtFallback(2, object.Object{}, read, object.Sibling{Tombstone: true}, 2))
	wantView(t, Read(Max, r.object, 3), "", "")

	u, _ := EraseHidden(Max, r.object, r.mint(), 10)
	if must(r.update(u.Supersedes, u.Sibling)); r.object.DeadAtMS() > 10 {
		t.Errorf("the key stores %+v", r.object)
	}
}

func TestBusyMaximumDoesNotGrow(t *testing.T) {
	expired, deleted := &replica{actor: 1}, &replica{actor: 1}
	for nowMS := int64(10); nowMS <= 9000; nowMS += 10 {
		write(t, Max, expired, nil, expiring(uint64(9000-nowMS), nowMS+5), nowMS)
		if nowMS%500 == 0 && expired.object.Siblings[0].HasGarbage() {
			expired.dropGarbage(nowMS)
		}

		write(t, Max, deleted, write(t, Max, deleted, nil, value("1"), nowMS), object.Sibling{Tombstone: true}, nowMS+5)
		if a, b := expired.object.Size(), deleted.object.Size(); max(a, b) > 1000 {
			t.Fatalf("the keys have %d and %d bytes at %d", a, b, nowMS)
		}
	}
}

func BenchmarkExpiringMaximum(b *testing.B) {
	r := &replica{actor: 1}
	put := func(nowMS int64) {
		s := object.Sibling{Dot: r.mint(), Value: []byte("7"), ExpiresMS: nowMS + 1000}
		supersedes, s, _ := applyPut(Max, r.object, nil, s, nowMS)
		must(r.update(supersedes, s))
	}

	for i := range int64(100) {
		put(2000 * i)
	}
	for b.Loop() {
		put(200_000)
	}
	b.ReportMetric(float64(r.object.Size()), "B/key")
}

// The restored value has been alive since before the expired values, but must not renew them.
func TestRestoredMaximumEndsTheHistory(t *testing.T) {
	r := &replica{actor: 1}
	read := write(t, Max, r, nil, value("7"), 1)
	saved := r.object
	write(t, Max, r, read, expiring(200, 5), 2)
	write(t, Max, r, nil, expiring(100, 15), 10)
	write(t, Max, r, nil, expiring(1, 50), 20)

	restored, err := Restorer{Origin: NewOrigin("b", "b", "backup", 1), NowMS: 30}.Restore(Max, r.object, saved)
	must(err)

	// Both a concurrent trim and a concurrent put copy the history.
	r.dropGarbage(12)
	wantView(t, Read(Max, object.Merge(r.object, restored), 31), "7", "")
	write(t, Max, r, nil, expiring(2, 50), 30)
	wantView(t, Read(Max, object.Merge(r.object, restored), 31), "7", "")
}

func TestRestoreKeepsADeleteThatHadNoCopy(t *testing.T) {
	r, source := &replica{actor: 1}, &replica{actor: 3}
	write(t, Max, source, nil, value("7"), 1)
	read := write(t, Max, r, nil, value("100"), 1)
	deleted := writeAtFallback(2, object.Object{}, read, object.Sibling{Tombstone: true}, 2)
	restorer := Restorer{Origin: NewOrigin("source", "destination", "backup", 3), NowMS: 4}

	if _, result := restorer.Merge(Max, object.Merge(r.object, deleted), source.object); result != NotMergeable {
		t.Errorf("merging into the deleted key returned %d, want NotMergeable", result)
	}

	restored, err := restorer.Restore(Max, deleted, source.object)
	must(err)
	wantView(t, Read(Max, object.Merge(r.object, restored), 5), "7", "")
}
