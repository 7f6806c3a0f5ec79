// Package workers provides a goroutine pool for the request path.
//
// A new goroutine starts with a small stack, which the runtime has to grow and copy several times
// before a request reaches the store or a socket. A goroutine that has already served a request has
// a large enough stack. To see the cost, look for runtime.newstack in a CPU profile of
// BenchmarkMetricsShare in package server.
//
// # Invariants
//
//  1. A pool does not limit concurrency, so a task never waits for another task.
//  2. An open pool keeps a bounded number of idle goroutines. A closed pool keeps none.
package workers
