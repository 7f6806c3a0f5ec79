// Package e2e has the tests of whole clusters that are used as clients use them:
// they speak HTTP. It has no code but its tests.
//
// Where the point is a process, its files, its sockets, or a program beside it,
// they build the binary and run deploy/local/cluster.sh: each a cluster of its own
// (up), or, if it breaks nothing, one that it shares (share). Where the point is
// what nodes do together, these run in virtual time (simulate), which costs less,
// and waits for nobody.
//
// This is a module of its own, to keep chromedp and testscript out of Starling's go.mod. Run a
// test with `go test -C test/e2e -run NAME`. Without a package argument the go command does not cache
// the result, which matters because it does not know that the tests depend on bin/starling.
package e2e
