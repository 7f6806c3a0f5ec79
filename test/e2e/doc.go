// Package e2e has the tests of whole clusters that are used as clients use them:
// they speak HTTP. It has no code but its tests.
//
// Where the point is a process, its files, its sockets, or a program beside it,
// they build the binary and run deploy/local/cluster.sh: each a cluster of its own
// (up), or, if it breaks nothing, one that it shares (share). Where the point is
// what nodes do together, these run in virtual time (simulate), which costs less,
// and waits for nobody.
package e2e
