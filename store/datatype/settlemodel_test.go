package datatype

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"starling/internal/skiptest"
	"starling/store/object"
)

// A runSet is a set of runs, as a bit mask of their positions in [settleModel.runs].
type runSet uint64

// A mapCopy is a version of a map, with the runs that it has received and those that were removed.
type mapCopy struct {
	object         object.Object
	known, removed runSet
	// strict holds the runs that a strict removal has seen before any other removal of their call.
	strict runSet
}

func (a mapCopy) merge(b mapCopy) mapCopy {
	return mapCopy{object.Merge(a.object, b.object), a.known | b.known, a.removed | b.removed, a.strict | b.strict}
}

// A modelCall is an operation. Call i adds 16^i to a counter, adds i to a set, sets a field of its
// own, and overwrites a shared field.
type modelCall struct {
	runs      runSet
	isDecided bool
	// maySurvive is true if the winner was chosen before any removal of the call was known.
	maySurvive bool
}

const maxModelCalls = 14

// A settleModel applies calls at separated replicas, removes them, and settles them at random.
type settleModel struct {
	rand     *rand.Rand
	replicas []*mapReplica
	copies   []mapCopy // one for each replica
	history  []mapCopy // serves as late messages and as the contexts of clients
	accepted mapCopy   // what every majority of the owners has
	calls    []modelCall
	runs     int
	trace    []string
}

func (m *settleModel) mutation(call int) Mutation {
	const format = `increment /o/n %d; add-to-set /o/s %d; set /o/f/%[2]d 1; set /x %[2]d`
	return keyed(call, fmt.Sprintf(format, int64(1)<<(4*call), call))
}

func (m *settleModel) apply(i int, write Mutation) (changed bool) {
	r, c := m.replicas[i], &m.copies[i]
	r.object = c.object
	if err := r.try(write); !errors.Is(err, ErrFolded) {
		must(err)
	}

	changed = !r.object.Equal(c.object)
	c.object = r.object
	return changed
}

func (m *settleModel) settle(i int, keep int) {
	c := m.copies[i].merge(m.accepted)
	m.accepted = c
	tags := NotedTags(c.object)
	if keep > 0 {
		tags = ReadLog(c.object, 0).Oldest(keep, MaxNotes)
	}

	for n := range m.calls {
		if call := &m.calls[n]; !call.isDecided && slices.Contains(tags, TagOf(m.mutation(n).ID)) {
			call.isDecided, call.maySurvive = true, call.runs&c.removed == 0
		}
	}

	c.object = m.replicas[i].records.settle(c.object, m.replicas[i].mint(), tags)
	m.copies[i] = c
}

// act performs a random action at replica i, and describes it.
func (m *settleModel) act(i int) string {
	c := &m.copies[i]
	j := max(0, len(m.history)-1-m.rand.IntN(8))

	switch n := m.rand.IntN(12); {
	case n < 5:
		call := len(m.calls) - m.rand.IntN(min(3, len(m.calls)+1))
		if call == len(m.calls) {
			m.calls = append(m.calls, modelCall{})
		}

		if bits.OnesCount64(uint64(m.calls[call].runs)) < 4 && m.apply(i, m.mutation(call)) {
			m.calls[call].runs |= 1 << m.runs
			c.known |= 1 << m.runs
			m.runs++
		}
		return fmt.Sprint("applies call ", call)

	case n == 5 && m.rand.IntN(2) == 0:
		*c = c.merge(m.history[j]).merge(m.accepted)
		context := Read(Map, m.history[j].object, 0).Context
		m.replicas[i].lookUpVerdicts(c.object, context)

		if m.apply(i, withContext(context, `remove /o`)) {
			for _, call := range m.calls {
				if call.runs&c.removed == 0 {
					c.strict |= call.runs & m.history[j].known
				}
			}

			c.removed |= m.history[j].known
			m.accepted = *c
		}
		return fmt.Sprint("strictly removes copy ", j)

	case n == 5:
		*c = c.merge(m.history[j])
		if m.apply(i, withContext(m.history[j].object.Vector, `remove /o`)) {
			c.removed |= m.history[j].known
		}
		return fmt.Sprint("removes copy ", j)

	case n == 6:
		keep := m.rand.IntN(4)
		m.settle(i, keep)
		return fmt.Sprint("settles all but ", keep)
	}

	*c = c.merge(m.history[j])
	return fmt.Sprint("merges copy ", j)
}

func (m *settleModel) check(c mapCopy) error {
	var doc struct {
		O struct {
			N int64
			S []int
			F map[int]int
		}
		X *int
	}
	if c.known == 0 {
		return nil
	}

	text := Read(Map, c.object, 0).Live[0].Value
	if must(json.Unmarshal(text, &doc)); doc.X == nil {
		return fmt.Errorf("the shared field has vanished from %s", text)
	}

	noted := NotedTags(c.object)
	for n, call := range m.calls {
		runs := call.runs & c.known
		isContested := call.isDecided && bits.OnesCount64(uint64(runs)) > 1
		if isContested && slices.Contains(noted, TagOf(m.mutation(n).ID)) {
			continue // A late duplicate may count until it is settled.
		}

		want := int64(flagIf(runs != 0 && runs&c.removed == 0, 1))
		maySurvive := isContested && call.maySurvive && runs&^c.removed != 0 && runs&c.strict == 0
		count := (doc.O.N+0x0888888888888888)>>(4*n)&15 - 8 // The offset keeps negative digits apart.
		isMember := int64(flagIf(slices.Contains(doc.O.S, n), 1))

		// A late run's field stays if that run has overwritten the winner's.
		field := int64(doc.O.F[n])
		if isContested && runs&^c.removed != 0 {
			field = min(field, want)
		}

		for _, got := range []int64{count, isMember, field} {
			if got != want && !(maySurvive && got == 1) {
				return fmt.Errorf("call %d counts %d, %d and %d times in %s, want %d",
					n, count, isMember, field, text, want)
			}
		}
	}

	return nil
}

// In every replica, and in the merge of any two, a call takes effect once unless a removal has seen
// one of its runs. docs/reference/guarantees.md lists the two exceptions, both for duplicates of
// settled calls.
func TestCallsCountOnceUnderRemovalsAndSettling(t *testing.T) {
	skiptest.Slow(t)

	forSeeds(t, *runsFlag*2, func(seed uint64) (err error) {
		base := newMapReplica(t)
		m := settleModel{
			rand:     rand.New(rand.NewPCG(seed, 0)),
			replicas: []*mapReplica{base.fork(1), base.fork(2), base.fork(3)},
			copies:   make([]mapCopy, 3),
			history:  make([]mapCopy, 1),
		}

		for err == nil && len(m.calls) < maxModelCalls {
			i, other := m.rand.IntN(3), m.rand.IntN(3)
			m.trace = append(m.trace, fmt.Sprintf("copy %d: replica %d %s", len(m.history), i, m.act(i)))
			m.history = append(m.history, m.copies[i])
			err = errors.Join(m.check(m.copies[i]), m.check(m.copies[i].merge(m.copies[other])))
		}

		if err == nil {
			m.copies[0] = m.copies[0].merge(m.copies[1]).merge(m.copies[2])
			m.settle(0, 0)
			err = errors.Join(m.check(m.copies[0]), checkForgotten(stateOf(m.copies[0].object)))
		}
		if err != nil {
			return fmt.Errorf("%s\n%w", strings.Join(m.trace, "\n"), err)
		}
		return nil
	})
}

// checkForgotten returns an error if s keeps anything for the sake of an unsettled operation.
func checkForgotten(s *storedMap) (err error) {
	s.root.walk(func(f *mapField) {
		isUnfolded := func(s share) bool { return len(s.added.recent)+len(s.removed.recent) > 0 }
		isOverwritten := func(e mapEntry) bool { return e.kind == entryOverwritten }

		if len(s.log) > 0 || slices.ContainsFunc(f.shares, isUnfolded) ||
			slices.ContainsFunc(f.entries, isOverwritten) {
			err = fmt.Errorf("the settled map has %d notes and the field %+v", len(s.log), f)
		}
	})

	return err
}

// Replicas add one member again and again, remove it, and settle at random. The member must be
// present wherever there is a call of which no removal has seen any run. The masks of a [mapCopy]
// hold calls here, not runs.
func TestUnseenAdditionSurvivesRemovalsAndSettling(t *testing.T) {
	forSeeds(t, *runsFlag, func(seed uint64) error {
		random, base := rand.New(rand.NewPCG(seed, 0)), newMapReplica(t)
		m := settleModel{
			replicas: []*mapReplica{base.fork(1), base.fork(2), base.fork(3)},
			copies:   make([]mapCopy, 3),
		}

		for step := range 40 {
			i, other := random.IntN(3), m.copies[random.IntN(3)]
			switch c, n := &m.copies[i], random.IntN(12); {
			case n < 7:
				call := step/6 + random.IntN(3)
				if c.known&(1<<call) == 0 && m.apply(i, keyed(call, `add-to-set /s 1`)) {
					c.known |= 1 << call
				}
			case n == 7:
				*c = c.merge(other)
				m.apply(i, withContext(other.object.Vector, `remove-from-set /s 1`))
				c.removed |= other.known
			case n < 10:
				m.settle(i, random.IntN(3))
			default:
				*c = c.merge(other)
			}

			c := m.copies[i].merge(m.copies[random.IntN(3)])
			if got := shown(Read(Map, c.object, 0)); c.known&^c.removed != 0 && !slices.Contains(got, `{"s":[1]}`) {
				return fmt.Errorf("after step %d, the map is %s despite the calls %b", step, got, c.known&^c.removed)
			}
		}

		return nil
	})
}
