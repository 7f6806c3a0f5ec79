// Package e2e tests whole clusters through the HTTP API, as a client would use them. It contains
// only tests.
//
// Tests that involve processes, files, sockets or external programs build the binary and run
// deploy/local/cluster.sh. Such a test starts its own cluster (see startCluster), or uses a shared
// cluster if it injects no faults (see sharedCluster). Tests of how nodes interact run the nodes in
// virtual time (see simulate), which uses less CPU and does not wait for real timeouts.
//
// This is a module of its own, to keep chromedp and testscript out of Starling's go.mod. Run a test
// with `go test -C test/e2e -run NAME`. Without a package argument the go command does not cache
// the result, which matters because it does not know that the tests depend on bin/starling.
package e2e
