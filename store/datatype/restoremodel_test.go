package datatype

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"starling/internal/skiptest"
	"starling/store/object"
)

// An incrementSet is a set of increments, and also their sum. The n-th increment adds 4^n, so the
// digits of a count in base 4 show how often each increment was counted.
type incrementSet int64

const maxModelIncrements = 28

// A counterCopy is a version of a counter, together with the history that the model expects it to
// reflect.
type counterCopy struct {
	object object.Object
	// known holds the increments in the causal history of the object, or of a backup that was
	// restored into it.
	known incrementSet
	// deleted and overwritten hold the increments that were known to a delete and to a restore.
	deleted, overwritten incrementSet
	// restore is the number of the latest restore in the history, and deletedRestore is the number
	// of the latest restore that a delete has seen. Restores are numbered from 1.
	restore, deletedRestore int
}

func (a counterCopy) merge(b counterCopy) counterCopy {
	return counterCopy{
		object:         object.Merge(a.object, b.object),
		known:          a.known | b.known,
		deleted:        a.deleted | b.deleted,
		overwritten:    a.overwritten | b.overwritten,
		restore:        max(a.restore, b.restore),
		deletedRestore: max(a.deletedRestore, b.deletedRestore),
	}
}

// A restoreModel runs a random schedule of increments, deletes and restores of one counter.
type restoreModel struct {
	*cluster
	mode   Mode
	copies []counterCopy // one for each replica
	// history holds all earlier copies. Any of them may serve as a late message, a client's context
	// or a backup.
	history      []counterCopy
	restores     []incrementSet // the count in the backup of each restore
	increments   int
	duplicated   []int // the increments that may be applied at several replicas
	purged       int   // the length of history at the last purge
	firstRetried int   // the length of duplicated at the last purge, after which a retry is a new write
	trace        []string
}

func (m *restoreModel) count(c counterCopy) incrementSet {
	text := strings.Trim(strings.Join(shown(Read(m.mode, c.object, m.nowMS)), ""), `{"n:}`)
	n, err := strconv.ParseInt(cmp.Or(text, "0"), 10, 64)
	must(err)
	return incrementSet(n)
}

// write reports whether replica i has accepted the mutation.
func (m *restoreModel) write(i int, mutation Mutation) bool {
	c := &m.copies[i]
	isDuplicated := func(tag Tag) bool {
		return slices.ContainsFunc(m.duplicated, func(n int) bool { return TagOf(opOf(n)) == tag })
	}

	u, err := m.mode.Type().Apply(mutation, Target{Object: c.object, Dot: m.replicas[i].mint(), NowMS: m.nowMS})
	if err != nil {
		return errors.Is(err, ErrUnchanged)
	}

	c.object, err = c.object.Update(u.Supersedes, u.Sibling, object.Limits{})
	must(err)

	if m.rand.IntN(2) == 0 {
		c.object = records{}.settle(c.object, m.replicas[i].mint(),
			slices.DeleteFunc(NotedTags(c.object), isDuplicated))
	}
	return true
}

// increment applies the n-th increment at replica i.
func (m *restoreModel) increment(i, n int) {
	delta := int64(1) << (2 * n)
	mutation := Mutation{Op: &Add{Delta: delta}}
	if m.mode == Map {
		mutation = mutationOf(fmt.Sprint("increment /n ", delta))
	}
	if m.rand.IntN(3) > 0 || slices.Contains(m.duplicated, n) {
		mutation.ID = opOf(n)
		mutation.Kind = object.AttemptFirst
	}

	m.write(i, mutation)
	m.copies[i].known |= incrementSet(delta)
}

// remove deletes the counter at replica i with the context of the copy that a client has read.
func (m *restoreModel) remove(i int, read counterCopy) {
	m.copies[i] = m.copies[i].merge(read)

	if m.write(i, withContext(read.object.Vector, "DELETE")) {
		m.copies[i] = m.copies[i].merge(counterCopy{deleted: read.known, deletedRestore: read.restore})
	}
}

// purge removes the key from all replicas. The earlier copies remain only as backups.
func (m *restoreModel) purge() {
	clear(m.copies)
	m.purged, m.firstRetried = len(m.history), len(m.duplicated)
}

func (m *restoreModel) restore(i int, backup counterCopy) {
	c := &m.copies[i]
	m.restores = append(m.restores, m.count(backup))
	restorer := Restorer{
		Origin: NewOrigin("b", "b", "id", m.nowMS),
		Salt:   [16]byte{byte(len(m.restores))},
		NowMS:  m.nowMS,
	}

	next, err := restorer.Restore(m.mode, c.object, backup.object)
	must(err)
	c.known |= backup.known
	c.object = next
	c.overwritten = c.known
	c.restore = len(m.restores)
}

func (m *restoreModel) step(withRestores bool) error {
	m.nowMS += 1000
	i, j := m.rand.IntN(len(m.copies)), m.rand.IntN(len(m.history))
	if m.rand.IntN(2) == 0 {
		j = max(0, len(m.history)-1-m.rand.IntN(4))
	}

	action := fmt.Sprint("merges copy ", j)
	want := incrementSet(-1) // the exact count at replica i after the action, or -1 if several counts are valid
	switch n, other := m.rand.IntN(12), m.history[j]; {
	case m.rand.IntN(100) == 0:
		action = "purges the key everywhere"
		m.purge()
	case n < 4:
		action, want = "increments", m.count(m.copies[i])+1<<(2*m.increments)
		if m.rand.IntN(5) == 0 {
			m.duplicated = append(m.duplicated, m.increments)
		}
		m.increment(i, m.increments)
		m.increments++
	case n < 6 && m.count(other) != 0 && j >= m.purged:
		action = fmt.Sprint("deletes copy ", j)
		if other.object.Vector.Descends(m.copies[i].object.Vector) {
			want = 0
		}
		m.remove(i, other)
	case n == 6 && m.count(other) != 0 && withRestores:
		action, want = fmt.Sprint("restores copy ", j), m.count(other)
		m.restore(i, other)
	case n == 7 && len(m.duplicated) > m.firstRetried:
		action = "retries the last duplicated increment"
		m.increment(i, m.duplicated[len(m.duplicated)-1])
	case j < m.purged:
		return nil
	default:
		m.copies[i] = m.copies[i].merge(other)
	}

	m.trace = append(m.trace,
		fmt.Sprintf("copy %d: replica %d %s, and has %#x", len(m.history), i, action, m.count(m.copies[i])))
	m.history = append(m.history, m.copies[i])
	if want >= 0 && m.count(m.copies[i]) != want {
		return fmt.Errorf("%s\nwant %#x", strings.Join(m.trace, "\n"), want)
	}

	for j, other := range slices.Concat(m.history[:1], m.copies) {
		if err := m.check(m.copies[i].merge(other)); err != nil {
			return fmt.Errorf("%s\nmerged with replica %d: %w", strings.Join(m.trace, "\n"), j-1, err)
		}
	}

	return nil
}

func (m *restoreModel) check(c counterCopy) error {
	required, forbidden := c.known&^c.deleted&^c.overwritten, ^c.known
	if c.restore == 0 {
		forbidden |= c.deleted
	}
	if c.restore > c.deletedRestore {
		required |= m.restores[c.restore-1]
		forbidden = ^required
	}
	if got := m.count(c); required&^got != 0 || got&forbidden != 0 {
		return fmt.Errorf("the count %#x lacks %#x, and must not include %#x", got, required&^got, got&forbidden)
	}

	return nil
}

// The model checks these invariants for every replica and for the merge of any two replicas:
//
//  1. Each increment counts once or not at all. It is never doubled or subtracted.
//  2. An increment counts unless a delete or a restore has seen it.
//  3. Until the latest restore is deleted, every increment in its backup counts, and no other
//     increment that a delete or a restore has seen does.
//
// It also checks each write at its own replica. An increment adds exactly its delta, a restore sets
// the backed-up count, and a delete that has seen every write leaves nothing.
func TestCounterUnderDeletesAndRestores(t *testing.T) {
	skiptest.Slow(t)

	for _, mode := range []Mode{Counter, Map} {
		for _, withRestores := range []bool{false, true} {
			t.Run(fmt.Sprintf("%v,restores=%v", mode, withRestores), func(t *testing.T) {
				forSeeds(t, *runsFlag, func(seed uint64) (err error) {
					m := restoreModel{cluster: newCluster(seed), mode: mode, history: make([]counterCopy, 1)}
					m.copies = make([]counterCopy, len(m.replicas))
					for err == nil && m.increments < maxModelIncrements {
						err = m.step(withRestores)
					}
					return err
				})
			})
		}
	}
}
