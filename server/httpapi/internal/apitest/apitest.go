// Package apitest builds the cluster maps and reports that the tests of httpapi and adminapi share.
package apitest

import (
	"fmt"
	"time"

	"starling/antientropy"
	"starling/gossip/state"
	"starling/ring"
)

// NodeID returns the ID of the n-th member of a [Map], counting from 1.
func NodeID(n byte) ring.NodeID { return ring.NodeID{0: n, 15: n} }

// Map returns a cluster that keeps three replicas. Its members n1, n2, … are active and in sync.
func Map(members byte, partitions int) state.Map {
	m := state.Map{Settings: state.Settings{
		Cluster: [16]byte{0xc1}, Partitions: uint32(partitions), Replicas: 3,
		HashVersion: state.HashVersion, Secret: [32]byte{7: 9},
	}}

	for n := byte(1); n <= members; n++ {
		m = m.With(state.Member{
			ID: NodeID(n), Name: fmt.Sprintf("n%d", n), Weight: 100,
			State: state.Active, Boot: 3, Version: state.FirstVersion(3), InSync: state.FullBits(partitions),
			HTTP:   fmt.Sprintf("127.0.0.1:47%d0", n),
			RPC:    fmt.Sprintf("127.0.0.1:47%d1", n),
			Gossip: fmt.Sprintf("127.0.0.1:47%d2", n),
		})
	}

	return m
}

// Pair returns a member's report for a pair. A negative age means that there is no proof.
func Pair(partition uint32, peer byte, age time.Duration, stillEqual bool) antientropy.Pair {
	return antientropy.Pair{
		Partition: partition, Peer: NodeID(peer), Proven: age >= 0, Age: max(0, age), StillEqual: stillEqual,
	}
}

// ConvergedReports returns the reports of the members of Map(3, 1) when they have converged.
func ConvergedReports() map[byte]*antientropy.Report {
	return map[byte]*antientropy.Report{
		1: {Pairs: []antientropy.Pair{Pair(0, 2, 4*time.Second, true), Pair(0, 3, 9*time.Second, true)}},
		2: {Pairs: []antientropy.Pair{Pair(0, 1, 5*time.Second, true), Pair(0, 3, 7*time.Second, true)}},
		3: {Pairs: []antientropy.Pair{Pair(0, 1, 8*time.Second, true), Pair(0, 2, 6*time.Second, true)}},
	}
}
