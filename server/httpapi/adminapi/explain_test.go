package adminapi

import (
	"fmt"
	"testing"

	"starling/coordinator"
	"starling/internal/rpc"
	"starling/store"
	"starling/store/datatype"
	"starling/store/version"
)

// version2 supersedes version1, and versionB is concurrent with both.
var (
	version1 = copyOf(0x11, version.Vector{{Actor: 0xfeed, Seq: 1}})
	version2 = copyOf(0x22, version.Vector{{Actor: 0xfeed, Seq: 2}})
	versionB = copyOf(0xbb, version.Vector{{Actor: 0xbeef, Seq: 1}})
)

func copyOf(hash uint64, v version.Vector) coordinator.ObjectInfo {
	return coordinator.ObjectInfo{
		Hash:     hash,
		Vector:   v,
		Siblings: []coordinator.SiblingInfo{{Dot: v[0], Bytes: 12, ModifiedMS: 1_800_000_000_125}},
	}
}

// node returns one node's part of an explanation. Hints are given as pairs of target and object.
func node(
	n byte, role coordinator.Role, c coordinator.ObjectInfo, hints ...coordinator.HintInfo,
) coordinator.ExplainedReplica {
	return coordinator.ExplainedReplica{
		Node:  nodeID(n),
		Role:  role,
		Reply: coordinator.InspectReply{Object: c, Hints: hints},
	}
}

func hintFor(n byte, c coordinator.ObjectInfo) coordinator.HintInfo {
	return coordinator.HintInfo{Target: nodeID(n), Object: c}
}

// silent returns the entry for a node that did not respond.
func silent(n byte, role coordinator.Role) coordinator.ExplainedReplica {
	return coordinator.ExplainedReplica{
		Node: nodeID(n),
		Role: role,
		Err:  fmt.Errorf("rpc: %w: node %s: dial tcp: refused", rpc.ErrUnreachable, nodeID(n)),
	}
}

func TestSummarize(t *testing.T) {
	owner := coordinator.RoleOwner
	pending := coordinator.RolePending
	fallback := coordinator.RoleFallback
	outgoing := coordinator.RoleOutgoing
	deleted, expired, siblings := version2, version2, version2
	deleted.Siblings = []coordinator.SiblingInfo{{Dot: version.Dot{Actor: 1, Seq: 1}, Tombstone: true}}
	expired.Siblings = []coordinator.SiblingInfo{{Dot: version.Dot{Actor: 1, Seq: 1}, Tombstone: true, ExpiresMS: 1}}
	siblings.Siblings = append(siblings.Siblings, versionB.Siblings...)
	nothing := coordinator.ObjectInfo{}

	for want, replicas := range map[string][]coordinator.ExplainedReplica{
		"3 of 3 owners hold the same version": {
			node(1, owner, version2), node(2, owner, version2), node(3, owner, version2), node(4, fallback, nothing),
		},
		"1 of 2 owners holds the same version; n2 cannot read its replica": {
			node(1, owner, version2), {Node: nodeID(2), Role: owner, Err: store.ErrCorrupt},
		},
		"3 of 3 owners hold no version": {
			node(1, owner, nothing), node(2, owner, nothing), node(3, owner, nothing),
		},
		"1 of 1 owners holds the same version, a delete": {
			node(1, owner, deleted),
		},
		"1 of 1 owners holds the same version, expired": {
			node(1, owner, expired),
		},
		"2 of 2 owners hold the same version, " +
			"with 2 siblings": {node(1, owner, siblings), node(2, owner, siblings)},
		"2 of 3 owners hold the same version; n4 did not respond; n5 holds a hint for n4": {
			node(1, owner, version2),
			silent(4, owner),
			node(3, owner, version2),
			node(5, fallback, nothing, hintFor(4, version2)),
		},
		"2 of 3 owners hold the same version; n4 did not respond; n1, n5 hold a hint for n4": {
			node(1, owner, version2, hintFor(4, version1)),
			silent(4, owner),
			node(3, owner, version2),
			node(5, fallback, nothing, hintFor(4, version2)),
		},
		"1 of 3 owners holds version 0000000000000022; n1 holds an older version; " +
			"n3 did not respond": {node(1, owner, version1), node(2, owner, version2), silent(3, owner)},
		"2 of 3 owners hold version 0000000000000022; n1 holds no version": {
			node(1, owner, nothing), node(2, owner, version2), node(3, owner, version2),
		},
		"1 of 2 owners holds version 0000000000000022; " +
			"n2 holds a concurrent version": {node(1, owner, version2), node(2, owner, versionB)},
		"none of 2 owners responded; n1 did not respond; n2 did not respond; " +
			"n5 holds a hint for n1": {
			silent(1, owner), silent(2, owner), node(5, fallback, nothing, hintFor(1, version1)),
		},
		"1 of 1 owners holds the same version; pending n2 did not respond; outgoing n3 holds an older version": {
			node(1, owner, version2), silent(2, pending), node(3, outgoing, version1), silent(4, fallback)},
	} {
		if got := summarize(&coordinator.Explanation{Replicas: replicas}, datatype.Siblings, testMap()); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}
