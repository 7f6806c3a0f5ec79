package datatype

import (
	"fmt"
	"strings"
	"testing"

	"starling/store/object"
)

// A compactionModel runs a random schedule of increments, retries, deletes and compactions of one
// counter. Its compactions read every replica. It uses the replicas and the invariants of
// [restoreModel].
type compactionModel struct {
	restoreModel
	// appliedOnce and finished hold the operations that a quorum has closed. See [ClaimOutcome].
	appliedOnce, finished []Tag
	// unacknowledged maps a replica to the increment that it has applied and that the client will
	// retry.
	unacknowledged map[int]int
}

// apply applies the n-th increment at replica i.
func (m *compactionModel) apply(i, n int, claim ClaimOutcome) {
	c, delta := &m.copies[i], int64(1)<<(2*n)
	claim.AppliedOnce = m.appliedOnce
	claim.Finished = m.finished
	superseded, sibling, err := claim.Add(c.object, m.replicas[i].mint(), opOf(n), delta, m.nowMS)
	must(err)

	c.object, err = c.object.Update(superseded, sibling, object.Limits{})
	must(err)
	c.known |= incrementSet(delta)
	for _, other := range m.copies {
		// A compaction that succeeds also merges the other replicas into this one.
		if len(claim.Replicas) > 0 && c.object.Vector.Descends(other.object.Vector) {
			c.known = c.known | other.known
			c.deleted = c.deleted | other.deleted
		}
	}
}

// act performs a random action at replica i that may involve replica j, and returns a description
// of it.
func (m *compactionModel) act(i, j int) string {
	retried, isRetryDue := m.unacknowledged[j]
	switch choice := m.rand.IntN(16); {
	case choice < 5:
		var claim ClaimOutcome
		if m.rand.IntN(2) == 0 {
			for _, c := range m.copies {
				claim.Replicas = append(claim.Replicas, c.object)
			}
		}

		n := m.increments
		m.increments++
		m.apply(i, n, claim)

		if _, ok := m.unacknowledged[i]; ok {
			m.appliedOnce = append(m.appliedOnce, TagOf(opOf(n)))
		} else {
			m.unacknowledged[i] = n
			m.inDoubt = append(m.inDoubt, n)
		}

		return fmt.Sprintf("applies increment %d after reading %d replicas", n, len(claim.Replicas))
	case choice < 11 && isRetryDue:
		if m.copies[i].known&(1<<(2*retried)) == 0 {
			m.apply(i, retried, ClaimOutcome{InDoubt: true})
		}
		delete(m.unacknowledged, j)
		m.finished = append(m.finished, TagOf(opOf(retried)))
		return fmt.Sprint("receives the retry of increment ", retried)
	case choice >= 14 && m.count(m.copies[j]) != 0:
		m.remove(i, m.copies[j])
		return fmt.Sprint("deletes with the context of replica ", j)
	default:
		m.copies[i] = m.copies[i].merge(m.copies[j])
		return fmt.Sprint("merges replica ", j)
	}
}

// An increment that two replicas have applied must count at most once, even if a delete removes
// only one of the attempts before the counter is compacted. The model has no delayed messages and
// no restores, because a compaction cannot inspect a message or a backup. docs/guarantees.md lists
// the double counts that these can cause.
func TestCounterUnderDeletesAndCompactions(t *testing.T) {
	forSeeds(t, 5**runsFlag, func(seed uint64) error {
		m := compactionModel{
			restoreModel:   restoreModel{cluster: newCluster(seed), mode: Counter},
			unacknowledged: map[int]int{},
		}

		m.copies = make([]counterCopy, len(m.replicas))
		for m.increments < maxModelIncrements {
			m.nowMS += 1000
			i := m.rand.IntN(len(m.copies))
			action := m.act(i, m.rand.IntN(len(m.copies)))
			m.trace = append(m.trace, fmt.Sprintf("replica %d %s, and has %#x", i, action, m.count(m.copies[i])))
			for j, other := range m.copies {
				if err := m.check(m.copies[i].merge(other)); err != nil {
					return fmt.Errorf("%s\nmerged with replica %d: %w", strings.Join(m.trace, "\n"), j, err)
				}
			}
		}

		return nil
	})
}
