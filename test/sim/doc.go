// Package sim runs whole nodes, with Pebble, memberlist and HTTP, in one process and in
// virtual time. docs/design/simulation.md is the manual of the simulator that is built on it. The
// [Cluster] is for the tests of other packages, too.
//
// # The world
//
//   - network.go and conn.go: hosts, the links between them, connections and packets.
//   - drive.go: a disk that takes time, fills up, rots, and loses what was not synced.
//   - cluster.go: nodes on such hosts and disks.
//
// # The simulator
//
//   - Package scenario says what happens in a run, and package oracle judges it.
//   - play_test.go, faults_test.go and clients_test.go play a scenario on whole nodes, and
//     package cores on the pure packages alone. month_test.go plays one a day.
//   - Package search is make sim: it builds these tests with a runtime that replays, runs
//     them for many seeds, and plants mistakes to see whether they are found.
//   - testdata has the scenarios that once failed.
//
// The other tests are stories of their own, and run on the ordinary runtime.
package sim
