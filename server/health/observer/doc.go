// Package observer collects health reports from all members, evaluates them with package diagnosis,
// and serves the result to the API and to Prometheus. It provides the timer, locking and RPCs that
// package diagnosis omits.
//
// # Requirements
//
//   - [Options.Sample] must not block on the disk or the network, so that a node can report that
//     its disk hangs.
//
// # Guarantees
//
//  1. [Observer.Health] evaluates reports that were requested after it was called.
//  2. Rounds never overlap, and at most ten run per second regardless of the number of callers.
//  3. In a healthy cluster, a round costs one small request per member and one UDP ping.
//  4. The interval between rounds grows with the number of members. A member that fails or returns
//     triggers an early round.
package observer
