package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"starling/gossip/state"
	"starling/ring"
)

// New nodes that share a join list which includes themselves must create exactly one cluster. Each
// node queries every address on the list, and responds to the others with a [NewcomerMap]. Once
// every address has responded that way, none of the nodes has data, so the node with the lowest ID
// creates the cluster and the others join it. An address that does not respond might belong to an
// existing member, so in that case no cluster is created.
//
// Each entry of the list must stand for one node. A host name may have several addresses, as on a
// machine with several networks, if the same node responds at all of them. An address that does not
// respond is ignored only if that node reports that it listens there. A name that leads to several
// nodes never creates a cluster, because the nodes behind it change, and two groups of them could
// each see only themselves.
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

// newcomerID returns the ID of the node that responded as a newcomer, if result is such a response.
func newcomerID(result error) (ring.NodeID, bool) {
	if n, ok := errors.AsType[*newcomerError](result); ok {
		return n.id, true
	}
	return ring.NodeID{}, false
}

// resolveAliases finds the addresses that did not respond but belong to a newcomer that responded
// at another address of the same name, as when one of its networks is firewalled. Each such address
// takes its target and its result from the address that responded.
func (o JoinOptions) resolveAliases(ctx context.Context, targets []target, results []error) {
	if o.Identify == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()

	for i, responder := range targets {
		id, ok := newcomerID(results[i])
		if !ok {
			continue
		}

		var identity *Identity
		for k, t := range targets {
			if _, responded := newcomerID(results[k]); responded || t.join != responder.join || t.err != nil {
				continue
			}
			if identity == nil {
				got, _ := o.Identify(ctx, responder.addr) // After a failure, no address counts as an alias.
				identity = &got
			}
			if ip, _, _ := net.SplitHostPort(t.addr); identity.ID == id && slices.Contains(identity.IPs, ip) {
				targets[k], results[k] = responder, results[i]
			}
		}
	}
}

// checkMayCreate returns nil if this node should create the cluster. That is the case if each join
// address leads to a single node, all of those nodes are new, and this node is among them and has
// the lowest ID. Otherwise the error states the rule that is not met, and what to change.
func (o JoinOptions) checkMayCreate(targets []target, results []error) error {
	var failures []error
	nodeOf := map[string]int{}
	lowest := -1
	foundSelf, foundOthers := false, false
	idAt := func(i int) ring.NodeID { id, _ := newcomerID(results[i]); return id }

	for i, t := range targets {
		id, ok := newcomerID(results[i])
		if !ok {
			failures = append(failures, results[i])
			continue
		}

		if first, seen := nodeOf[t.join]; !seen {
			nodeOf[t.join] = i
		} else if idAt(first) != id {
			return fmt.Errorf(
				"the join address %s leads to several nodes (at %s and %s), and such a name can only be used to "+
					"join an existing cluster; "+
					"to create one, list each of the first nodes under a name or address of its own",
				t.join, targets[first].addr, t.addr)
		}

		if lowest < 0 || id.Compare(idAt(lowest)) < 0 {
			lowest = i
		}

		foundSelf = foundSelf || id == o.ID
		foundOthers = foundOthers || id != o.ID
	}

	switch {
	case len(failures) > 0:
		return fmt.Errorf(
			"a cluster is created only when every join address responds as a new node, because a node that does not "+
				"respond might be a member with data; "+
				"start the missing nodes, or correct the join list (%s)",
			summarize(failures))
	case !foundSelf:
		return errors.New(
			"the join addresses lead only to new nodes, and this node cannot create a cluster " +
				"because it is not among them; " +
				"give all of the first nodes the same join list, which includes each of them")
	case idAt(lowest) != o.ID:
		return fmt.Errorf(
			"all join addresses lead to new nodes, and the one with the lowest ID, %s, creates the cluster; "+
				"if that takes more than 20 seconds, check the status of that node, which needs the same join list",
			targets[lowest].join)
	case !foundOthers && !slices.Contains(o.Addrs, o.RPC):
		return fmt.Errorf("the join list leads only to this node, by a name that may lead to other nodes later; "+
			"list the other nodes too, or replace --join %s with --bootstrap for a cluster of one",
			targets[lowest].join)
	}

	return nil
}

// summarize returns the first few errors on one line.
func summarize(errs []error) string {
	const limit = 3
	var texts []string
	for _, err := range errs[:min(len(errs), limit)] {
		texts = append(texts, err.Error())
	}

	if len(errs) > limit {
		texts = append(texts, fmt.Sprintf("and %d more", len(errs)-limit))
	}
	return strings.Join(texts, "; ")
}

// checkStillNew queries the other targets again and returns an error unless all of them are still
// newcomers.
func (o JoinOptions) checkStillNew(ctx context.Context, targets []target, results []error) error {
	var others []target
	for i, err := range results {
		if id, ok := newcomerID(err); ok && id != o.ID {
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
