package gossip

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"starling/gossip/state"
	"starling/ring"
)

// New nodes that share a join list which includes themselves must create exactly one cluster. Each
// node queries every address on the list, and responds to the others with a [NewcomerMap]. Once
// every address has responded that way, none of the nodes has data, so the node with the lowest ID
// creates the cluster and the others join it. An address that does not respond might belong to an
// existing member, so in that case no cluster is created.
//
// The nodes do not query each other at the same instant, and a node may restart with a different ID
// in between. The creator therefore first stops responding as a newcomer, and then queries all
// other nodes again. If two nodes do this concurrently, the one that stops later sees that the
// other has stopped, so they cannot both succeed.

// NewcomerMap returns the map that a node without a cluster sends to other such nodes. It has no
// settings and contains only the node's own record. It must not be sent to members of a cluster,
// because they would merge it.
func NewcomerMap(self state.Member) state.Map {
	self.State, self.InSync = state.Joining, nil
	return state.Map{}.With(self)
}

// newcomerError indicates that the queried node has not joined a cluster either.
type newcomerError struct {
	addr string
	id   ring.NodeID
}

func (e *newcomerError) Error() string { return e.addr + " has not joined a cluster yet" }

// shouldCreate reports whether this node should create the cluster. That is the case if each join
// address identifies a single node, all of those nodes are new, and this node is among them and has
// the lowest ID.
func (o JoinOptions) shouldCreate(targets []target, results []error) bool {
	foundSelf, foundOthers := false, false
	for i, err := range results {
		var n *newcomerError
		if targets[i].shared || !errors.As(err, &n) || n.id.Compare(o.ID) < 0 {
			return false
		}
		foundSelf = foundSelf || n.id == o.ID
		foundOthers = foundOthers || n.id != o.ID
	}
	// If the only node found is this one, require its own address on the list. A host name that
	// resolves only to this node may be about to resolve to other nodes too.
	return foundSelf && (foundOthers || slices.Contains(o.Addrs, o.RPC))
}

// checkStillNew queries the other targets again and returns an error unless all of them are still
// newcomers.
func (o JoinOptions) checkStillNew(ctx context.Context, targets []target, results []error) error {
	var others []target
	for i, err := range results {
		var n *newcomerError
		if errors.As(err, &n) && n.id != o.ID {
			others = append(others, targets[i])
		}
	}
	m, results := fetchAny(ctx, o.Fetch, others)
	if !m.Settings.IsZero() {
		return fmt.Errorf("gossip: another node has created cluster %x", m.Settings.Cluster)
	}
	for _, err := range results {
		if !errors.As(err, new(*newcomerError)) {
			return fmt.Errorf("gossip: could not confirm that all join addresses are still new nodes: %w", err)
		}
	}
	return nil
}
