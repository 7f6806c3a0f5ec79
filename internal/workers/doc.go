// Package workers reuses goroutines on the path of a request.
//
// A new goroutine starts with a small stack, which the runtime copies several times before
// a request has reached the store or a socket. One that has served a request has a stack
// of the right size. To see the cost, look for runtime.newstack in a CPU profile of
// BenchmarkMetricsShare in server.
//
// # Invariants
//
//  1. A task never waits for another: a pool does not limit concurrency.
//  2. An open pool keeps a bounded number of idle goroutines; a closed one keeps none.
package workers
