// Package lab runs local clusters of real processes by way of deploy/local/cluster.sh, and
// strikes one node of them, in each way that a single node can fail. tools/bench
// measures with it, and test/e2e tests. The commands of the lab get their clusters
// from [Start].
//
// What must hold: with any single fault of [Experiments], 99.9 % of the gets and puts at quorum
// through the other nodes succeed, from two seconds after the fault on. Once it is repaired,
// every acknowledged put is at all owners of its key. "make bench NAME=faults" shows that at a
// third of what the cluster can do, TestSingleFaults of test/e2e with a few
// requests of patient clients.
package lab
