// Package sim runs complete nodes, including Pebble, memberlist and HTTP, in one process and in
// virtual time. docs/design/simulation.md describes the simulator that is built on it. Tests in
// other packages may also use [Cluster].
//
// # The simulated environment
//
//   - network.go and conn.go implement hosts, links, connections and packets.
//   - drive.go implements a disk that has latency, and that can fill up, corrupt data and lose
//     unsynced writes.
//   - cluster.go runs nodes on these hosts and disks.
//
// # The simulator
//
//   - Package scenario describes the events of a run, and package oracle checks the result.
//   - run_test.go and faults_test.go run a scenario on complete nodes. Package
//     cores runs it on only the packages that do no I/O. month_test.go runs one scenario for each
//     simulated day.
//   - Package search implements make sim. It builds these tests with a deterministic runtime, runs
//     them with many seeds, and injects bugs to check that they are detected.
//   - testdata holds scenarios that have failed in the past.
//
// The other tests are handwritten scenarios that run on the standard Go runtime.
package sim
