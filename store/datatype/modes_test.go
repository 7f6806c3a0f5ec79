package datatype

import (
	"errors"
	"fmt"
	"math/big"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"starling/store/object"
	"starling/store/version"
)

// modeRun is one schedule of puts in one mode.
type modeRun struct {
	*cluster
	mode     Mode
	contexts []version.Vector // held by clients
	values   []string         // the values written
	stamps   []object.Sibling // as stored
	blind    bool             // no put has a context, and nothing expires or is deleted
}

// randomValue returns a value that is valid in a mode.
func randomValue(r *rand.Rand, m Mode) string {
	if m == Map {
		return fmt.Sprintf(`{"f%d":%d}`, r.IntN(4), r.IntN(1000))
	}
	return fmt.Sprint("v", r.IntN(1000))
}

func (r *modeRun) step() error {
	r.nowMS += r.rand.Int64N(2000)
	p := r.any()
	switch r.rand.IntN(5) {
	case 0, 1:
		return r.put(p)
	case 2:
		r.send(p)
	case 3:
		r.deliver()
	default:
		r.contexts = append(r.contexts, p.object.Vector)
	}

	return nil
}

func (r *modeRun) put(p *replica) error {
	nowMS := r.nowMS + p.skewMS
	s := object.Sibling{
		Dot:        p.mint(),
		Value:      []byte(randomValue(r.rand, r.mode)),
		ModifiedMS: nowMS,
		Op:         opOf(r.rand.IntN(20)),
	}

	var c version.Vector
	if !r.blind {
		if len(r.contexts) > 0 && r.rand.IntN(2) == 0 {
			c = r.contexts[r.rand.IntN(len(r.contexts))]
		}
		switch r.rand.IntN(8) {
		case 0:
			s.Value, s.Tombstone = nil, true
		case 1:
			s.ExpiresMS = nowMS + r.rand.Int64N(5000)
		}
	}

	wrote := s.Value
	before := string(p.object.Append(nil))
	var c2 version.Vector
	var err error
	if r.mode == Counter && !s.Tombstone {
		c2, s, err = applyAdd(p.object, s.Dot, s.Op, Add{Delta: 1 << r.rand.IntN(20), ExpiresMS: s.ExpiresMS}, nowMS)
		if errors.Is(err, ErrUnchanged) {
			return nil
		}
	} else {
		c2, s, err = applyPut(r.mode, p.object, c, s, nowMS)
	}

	if err != nil {
		return err
	}
	if string(p.object.Append(nil)) != before {
		return fmt.Errorf("a put modified its input")
	}
	if err := p.update(c2, s); err != nil {
		return err
	}

	r.values = append(r.values, string(wrote))
	r.stamps = append(r.stamps, s)
	r.contexts = append(r.contexts, p.object.ReplyContext(c, s.Dot))
	return r.bounded(p, nowMS)
}

// bounded checks that puts do not accumulate siblings in a mode that resolves conflicts.
func (r *modeRun) bounded(p *replica, nowMS int64) error {
	v := Read(r.mode, p.object, nowMS)
	if r.mode != Siblings && len(v.Live) > 1 {
		return fmt.Errorf("a reader sees %q", shown(v))
	}
	return nil
}

var allModes = []Mode{Siblings, LWW, Map, Counter}

func play(seed uint64, m Mode, blind bool, steps int) (*modeRun, error) {
	r := &modeRun{cluster: newCluster(seed), mode: m, blind: blind}
	r.replicas[0].skewMS = -3_600_000
	for range steps {
		if err := r.step(); err != nil {
			return r, err
		}
	}
	return r, nil
}

// In every mode, the final read is independent of the order, grouping and repetition of merges.
func TestReadsAgreeAfterAnyMerges(t *testing.T) {
	forSeeds(t, *runsFlag, func(seed uint64) error {
		for _, m := range allModes {
			r, err := play(seed, m, false, 40)
			if err != nil {
				return fmt.Errorf("%s: %w", m, err)
			}

			want := Read(m, r.all(), r.nowMS)
			for range 3 {
				if got := Read(m, r.all(), r.nowMS); !reflect.DeepEqual(got, want) {
					return fmt.Errorf("%s: %q or %q", m, shown(got), shown(want))
				}
			}
		}

		return nil
	})
}

// Without writes, a merged value does not change until it expires as a whole. Reads are the same
// whether or not the store has dropped expired values.
func TestMergedValuesExpireAsAWhole(t *testing.T) {
	outlived := 0 // siblings that expire before the rest of their merged value
	forSeeds(t, *runsFlag, func(seed uint64) error {
		for _, m := range allModes {
			r, err := play(seed, m, false, 40)
			if err != nil {
				return fmt.Errorf("%s: %w", m, err)
			}

			o := r.all()
			last := shown(Read(m, o, r.nowMS))
			for atMS := r.nowMS; atMS < r.nowMS+6000; atMS += 300 {
				got := shown(Read(m, o, atMS))
				if dropped := shown(Read(m, o.DropExpired(atMS), atMS)); !slices.Equal(dropped, got) {
					return fmt.Errorf("%s: %q once the store has dropped what expired, %q before", m, dropped, got)
				}
				if m == Siblings || m == LWW {
					continue
				}
				if len(got) > 0 && !slices.Equal(got, last) {
					return fmt.Errorf("%s: %q became %q", m, last, got)
				}

				last = got
				if len(got) > 0 &&
					slices.ContainsFunc(o.Siblings, func(s object.Sibling) bool { return s.Expired(atMS) }) {
					outlived++
				}
			}
		}

		return nil
	})

	if *runsFlag >= 60 && outlived < 50 {
		t.Errorf("poor coverage: parts were outlived %d times", outlived)
	}
}

func TestNewestOfAllBlindPutsWins(t *testing.T) {
	forSeeds(t, *runsFlag, func(seed uint64) error {
		r, err := play(seed, LWW, true, 30)
		if err != nil || len(r.values) == 0 {
			return err
		}

		want := slices.MaxFunc(r.stamps, func(a, b object.Sibling) int { return byAge(&a, &b) }).Value
		if got := shown(Read(LWW, r.all(), r.nowMS)); len(got) != 1 || got[0] != string(want) {
			return fmt.Errorf("the winner of %q is %q, want %q", r.values, got, want)
		}
		return nil
	})
}

func rational(text string) *big.Rat {
	x, ok := new(big.Rat).SetString(text)
	if !ok {
		panic(text)
	}
	return x
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// In mode lww, a put gets a later timestamp than any that its replica holds. A value that a client
// has read never wins over that client's put, regardless of clock skew.
func TestNewestWinsOverObservedValues(t *testing.T) {
	forSeeds(t, *runsFlag, func(seed uint64) error {
		c := newCluster(seed)
		c.replicas[0].skewMS = -3_600_000
		for i := range 30 {
			c.nowMS += c.rand.Int64N(1000)
			p := c.any()
			seen := c.all()
			var context version.Vector
			if c.rand.IntN(2) == 0 {
				context = seen.Vector
			}

			held := p.object
			c2, s, err := applyPut(LWW, held, context, object.Sibling{Value: fmt.Append(nil, i)}, c.nowMS+p.skewMS)
			if err != nil {
				return err
			}

			s.Dot = p.mint()
			if err := p.update(c2, s); err != nil {
				return err
			}

			for _, old := range held.Siblings {
				if old.ModifiedMS >= s.ModifiedMS {
					return fmt.Errorf("timestamp %d after %d", s.ModifiedMS, old.ModifiedMS)
				}
			}

			after := Read(LWW, c.all(), c.nowMS)
			if len(after.Live) != 1 || len(context) > 0 && string(after.Live[0].Value) != fmt.Sprint(i) {
				return fmt.Errorf("put %d after a read: %q", i, shown(after))
			}

			c.send(p)
			c.deliver()
		}

		return nil
	})
}

func wantErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("error %v, want %v", err, want)
	}
}
