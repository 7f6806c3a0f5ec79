package register

import (
	"fmt"
	"testing"
)

// This file explores every interleaving of the rounds of a few writes of one register, whose
// replicas promise without a sync. Any message may be lost, or arrive late and more than once.
// Nodes crash, exchange cluster maps and run anti-entropy. In each run, one node joins or loses its
// disk, or the key is purged. A value is the set of the writes that it contains.

const (
	sameEpoch      shortcut = "a node votes in the same epoch after a crash"
	durableCopy    shortcut = "a new owner copies only the promises that were synced"
	unsyncedAccept shortcut = "a replica accepts without a sync"
)

// A paxosRow is the state of one replica. A ballot is 16 times its epoch, plus its term.
type paxosRow struct{ promised, accepted, value uint8 }

func (r paxosRow) merge(other paxosRow) paxosRow {
	if other.accepted > r.accepted {
		r.accepted, r.value = other.accepted, other.value
	}
	r.promised = max(r.promised, other.promised)
	return r
}

// A paxosMap stands for a placement hash.
type paxosMap struct{ epoch, layout uint8 }

func (m paxosMap) merge(other paxosMap) paxosMap {
	return paxosMap{max(m.epoch, other.epoch), max(m.layout, other.layout)}
}

type paxosNode struct {
	row, disk paxosRow
	// Each map is saved before it is used.
	paxosMap
}

type paxosWrite struct {
	paxosMap
	proposer, ballot, value uint8
	// own is the proposer's row when the write began, until it is proposed.
	own paxosRow
	// isRunning is false once the proposer has crashed. Its messages can still arrive.
	isRunning, isProposed, isChosen bool
}

type paxosWorld struct {
	nodes  [3]paxosNode
	writes [3]paxosWrite
	// crashes counts the crashes, and hasChanged is true after a join, a lost disk or a purge.
	crashes    uint8
	hasChanged bool
	// tombstone is the row that nodes may purge. Its value stands for an absent key from then on.
	tombstone paxosRow
}

type paxosModel struct {
	writes, crashes int
	changesOwners   bool
	shortcut        shortcut
}

// A paxosStep receives a successor of a world, and what led there.
type paxosStep func(next paxosWorld, what string, a, b int)

// propose adds the steps of write i.
func (m paxosModel) propose(w paxosWorld, i int, add paxosStep) {
	for n := range w.nodes {
		next := w
		write, node := &next.writes[i], &next.nodes[n]
		own := &next.nodes[write.proposer]

		switch isPeer := n != int(write.proposer); {
		case write.ballot == 0:
			node.row.promised = max(node.row.promised, node.epoch<<4) + 1
			*write = paxosWrite{paxosMap: node.paxosMap, proposer: uint8(n), ballot: node.row.promised, own: node.row}
			write.isRunning = true
			add(next, "write %d begins at n%d", i, n)
		case !isPeer || node.paxosMap != write.paxosMap:
		case !write.isProposed:
			isVote := node.row.promised < write.ballot
			node.row.promised = max(node.row.promised, write.ballot)
			add(next, "write %d gets a promise from n%d, whose reply is lost", i, n)

			if isVote && write.isRunning && own.paxosMap == write.paxosMap {
				write.value = write.own.merge(node.row).value | w.tombstone.value | 1<<i
				write.own, write.isProposed = paxosRow{}, true
				own.row = own.row.merge(paxosRow{write.ballot, write.ballot, write.value})
				add(next, "write %d gets a promise from n%d, and is proposed", i, n)
			}
		default:
			proposal := paxosRow{write.ballot, write.ballot, write.value}
			if node.row = node.row.merge(proposal); m.shortcut != unsyncedAccept {
				node.disk = node.row
			}
			add(next, "write %d reaches n%d", i, n)

			if node.row == proposal && write.isRunning && own.row == proposal {
				own.disk, write.isChosen = own.row, true
				add(next, "write %d reaches n%d, and is chosen", i, n)
			}
		}
	}
}

// disturb adds the steps that belong to no write.
func (m paxosModel) disturb(w paxosWorld, add paxosStep) {
	for n, node := range w.nodes {
		if next := w; int(w.crashes) < m.crashes {
			next.crashes++
			if next.nodes[n].row = node.disk; m.shortcut != sameEpoch {
				next.nodes[n].epoch++
			}
			add(next.withoutRoundsOf(n), "n%[1]d crashes", n, 0)
		}
		if next := w; node.row == w.tombstone {
			next.nodes[n].row, next.nodes[n].disk = paxosRow{}, paxosRow{}
			add(next, "n%[1]d purges the key", n, 0)
		}

		for to := range w.nodes {
			next := w
			next.nodes[to].paxosMap = node.paxosMap.merge(w.nodes[to].paxosMap)
			add(next, "n%d sends its map to n%d", n, to)

			if next = w; node.paxosMap == w.nodes[to].paxosMap {
				next.nodes[n].disk, next.nodes[to].row = node.row, w.nodes[to].row.merge(node.row)
				add(next, "n%d sends its row to n%d", n, to)
			}
			if m.changesOwners && !w.hasChanged {
				add(m.replace(w, n, to), "a new owner replaces n%d, and copies all but n%d", n, to)
			}
		}
	}

	row := w.nodes[0].row
	if m.changesOwners && !w.hasChanged && row.accepted != 0 && w.nodes[1].row == row && w.nodes[2].row == row {
		w.hasChanged, w.tombstone = true, row
		latest := w.nodes[0].merge(w.nodes[1].paxosMap).merge(w.nodes[2].paxosMap)
		latest.epoch++
		for n := range w.nodes {
			w.nodes[n] = paxosNode{row, row, latest}
		}
		add(w, "n%d to n%d begin a purge", 0, 2)
	}
}

// replace gives the place of node n to a new owner, which copies all nodes but skipped. If those
// are the two others, n may as well have lost its disk.
func (m paxosModel) replace(w paxosWorld, n, skipped int) paxosWorld {
	sources := []*paxosNode{&w.nodes[(skipped+1)%3], &w.nodes[(skipped+2)%3]}
	fresh := paxosNode{paxosMap: sources[0].merge(sources[1].paxosMap)}
	fresh.layout++

	for _, source := range sources {
		if source.paxosMap = fresh.paxosMap; m.shortcut != durableCopy {
			source.disk = source.row
		}
		fresh.row = fresh.row.merge(source.disk)
	}

	fresh.disk, w.hasChanged = fresh.row, true
	w.nodes[n] = fresh
	return w.withoutRoundsOf(n)
}

func (w paxosWorld) withoutRoundsOf(n int) paxosWorld {
	for i := range w.writes {
		w.writes[i].isRunning = w.writes[i].isRunning && int(w.writes[i].proposer) != n
	}
	return w
}

// violation checks the invariants 2 and 3 of the package.
func (w paxosWorld) violation() string {
	for i, a := range w.writes {
		for k, b := range w.writes {
			switch {
			case i == k || !a.isProposed || !b.isProposed:
			case a.ballot == b.ballot:
				return "two proposals have one ballot"
			case a.isChosen && b.ballot > a.ballot && b.value&a.value != a.value:
				return "a later proposal lacks a chosen one"
			}
		}
	}
	return ""
}

// explore returns the number of states, and the shortest run that breaks an invariant, if any does.
func (m paxosModel) explore() (states int, run string) {
	type origin struct {
		parent, a, b int
		what         string
	}
	worlds, origins, seen := []paxosWorld{{}}, []origin{{}}, map[paxosWorld]bool{{}: true}
	hasChosenAll := false

	for i := 0; i < len(worlds); i++ {
		w := worlds[i]
		if run = w.violation(); run != "" {
			for ; i > 0; i = origins[i].parent {
				run = fmt.Sprintf(origins[i].what, origins[i].a, origins[i].b) + "; " + run
			}
			return len(worlds), run
		}

		add := func(next paxosWorld, what string, a, b int) {
			if !seen[next] {
				seen[next] = true
				worlds, origins = append(worlds, next), append(origins, origin{i, a, b, what})
			}
		}
		for k := 0; k < m.writes && (k == 0 || w.writes[k-1].ballot != 0); k++ {
			m.propose(w, k, add)
		}
		m.disturb(w, add)
		hasChosenAll = hasChosenAll || w.writes[0].isChosen && w.writes[m.writes-1].isChosen
	}

	if !hasChosenAll {
		return len(worlds), "no run chooses the writes"
	}
	return len(worlds), ""
}

func TestPromisesNeedNoSyncInAnyInterleaving(t *testing.T) {
	models := []paxosModel{{writes: 2, crashes: 2}, {writes: 2, crashes: 1, changesOwners: true}}
	if testing.Short() {
		models = []paxosModel{{writes: 2, crashes: 1}}
	}

	for _, m := range models {
		states, run := m.explore()
		if t.Logf("%+v: %d states", m, states); run != "" {
			t.Errorf("the model %+v loses a write: %s", m, run)
		}
	}
}

func TestEachRuleOfPromisesIsNeeded(t *testing.T) {
	for _, s := range []shortcut{sameEpoch, durableCopy, unsyncedAccept} {
		_, run := paxosModel{writes: 2, crashes: 1, changesOwners: true, shortcut: s}.explore()
		if t.Logf("%s: %s", s, run); run == "" {
			t.Errorf("the model finds no fault although %s", s)
		}
	}
}
