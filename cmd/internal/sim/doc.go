// Package sim runs whole nodes in one process and in virtual time, has clients
// use them while hosts crash and links break, and judges what the clients saw.
// The [Cluster] is for the tests of other packages, too.
//
// # Parts
//
//   - network.go and conn.go: hosts, links between them that delay and
//     can be cut in either direction, connections and memberlist's packets.
//   - cluster.go: nodes on such hosts, each with a disk in memory that loses
//     what was not synced when its host crashes.
//   - faults_test.go: what happens to them.
//   - clients_test.go: who reads and writes, and how they go on after an error.
//   - oracle_test.go: what may be read after that. It is pure, and knows neither
//     dots nor vectors: only what each writer had seen.
//   - search_test.go: all of them together, for many seeds; report_test.go tells
//     which dots and contexts led to what was found.
//   - stories_test.go: what a search has found, told in a few steps.
//   - large_test.go: what a whole node of a large cluster costs.
//
// # What is checked
//
//  1. What an acknowledged write replaced is never read again. A write with a
//     context replaces what its client had seen; a plain one whatever was
//     acknowledged before it began, or a second before that if it was repeated. A
//     plain write that is under way may come back until it has ended.
//  2. An acknowledged value is read until another write may have replaced it.
//  3. A value is never read of which every node that was asked to write it said
//     that it had not.
//  4. Once the faults are over all replicas become equal, every node shows what
//     it may by 1 to 3, and a write over what was read leaves one value.
//
// All reads and writes are strict and at quorum, so that each read meets every
// write that was acknowledged before it.
//
// # Seeds
//
// A seed decides which faults strike, when, and what clients try. It does not
// decide the order in which goroutines run, so that another run of the same seed
// is much alike and not the same.
package sim
