package quota

import (
	"slices"
	"testing"
)

// A node is a meter with the given size for each partition, or no for one that it does not own.
type node struct {
	sizes []int64
	added int64
}

const no = -1

func owning(sizes ...int64) *node { return &node{sizes: sizes} }

func (n *node) Bytes(partition uint32) int64 {
	if n.sizes[partition] == no {
		return 1 << 30 // A former replica must not count.
	}
	return n.sizes[partition]
}

func (n *node) Added() int64 { return n.added }

func (n *node) isOwned() (isOwned []bool) {
	for _, size := range n.sizes {
		isOwned = append(isOwned, size != no)
	}
	return isOwned
}

func (n *node) poll(previous *estimate, peers ...*node) *estimate {
	var reports []report
	for _, peer := range peers {
		reports = append(reports, newReport(peer, peer.isOwned()))
	}
	return newEstimate(n, n.isOwned(), reports, previous)
}

func TestEstimate(t *testing.T) {
	self, a, b := owning(10, 20, no, no), owning(10, no, 30, 5000), owning(no, 20, 30, 5000)
	complete := self.poll(nil, a, b)

	for name, test := range map[string]struct {
		got  *estimate
		want int64
	}{
		"each partition counts once":      {complete, 5060},
		"a member is down":                {self.poll(complete, a), 5060},
		"this node is isolated":           {self.poll(self.poll(complete)), 5060},
		"a member has missed writes":      {self.poll(complete, owning(0, no, 0, 0), b), 5060},
		"this node has missed writes":     {owning(0, 0, no, no).poll(nil, a, b), 5060},
		"an isolated node frees space":    {owning(0, 0, no, no).poll(complete), 5030},
		"all owners have deleted data":    {self.poll(complete, owning(10, no, 0, 0), owning(no, 20, 0, 0)), 30},
		"unknown partitions are typical":  {self.poll(nil), 50},
		"a large partition counts singly": {a.poll(nil), 5070},
	} {
		if got := test.got.bytes(); got != test.want {
			t.Errorf("%s: the estimate is %d, want %d", name, got, test.want)
		}
	}
}

func TestOwnWritesCountBeforeTheNextPoll(t *testing.T) {
	self := owning(10, no)
	e := self.poll(nil, owning(10, 20))

	self.added += 1000 // This node receives a partition that it does not own yet.
	if e.bytes() != 30 {
		t.Error("a transfer has used the quota")
	}

	self.sizes[0]++
	if e.bytes() != 31 || e.upperBound() < 31 {
		t.Error("a write has not used the quota")
	}
}

func FuzzReport(f *testing.F) {
	f.Add([]byte{0, 1, 3, 200, 1})
	f.Add([]byte{2, 1, 2, 1})
	f.Add(append([]byte{1}, append(slices.Repeat([]byte{0xff}, 9), 1)...))

	f.Fuzz(func(t *testing.T, r []byte) {
		self := owning(0, no, no, no)
		if got := newEstimate(self, self.isOwned(), []report{r}, nil).bytes(); got < 0 {
			t.Errorf("the estimate is %d", got)
		}
	})
}
