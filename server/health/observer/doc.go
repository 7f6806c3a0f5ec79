// Package observer gathers the reports that package diagnosis judges, and serves the result
// to the API and to Prometheus. It is that package's shell: it owns the timer, the lock and
// the requests between nodes.
//
// # Requirements
//
//   - [Options.Sample] waits for no disk and no network. A node must be able to report that
//     its disk hangs.
//
// # Guarantees
//
//  1. [Observer.Health] judges reports that were asked for after it was called.
//  2. One round runs at a time, and ten a second at most, however many callers wait.
//  3. While all is well a round costs one small request to each member and one packet.
//  4. Rounds grow rarer with the number of members. A member that dies or returns brings the
//     next one forward.
package observer
