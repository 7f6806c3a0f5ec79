// Package diagnosis evaluates a cluster's health. The status, doctor and safe-to-stop commands, the
// console and the alerts all display its findings and have no health logic of their own. The
// package does no I/O; package observer drives it.
//
// Once per [Interval], each node requests a [Report] from every other node. A report describes the
// node and its links to its peers. A [Tracker] stores and evaluates the reports. All nodes apply
// the same rules to the same reports, so they reach the same result without a leader. The reports
// also feed the tracker's traffic history and event list, which therefore survive the loss of the
// node they describe.
//
// # Requirements
//
//   - Times come from a monotonic clock. Nodes exchange ages rather than timestamps, so a wrong
//     wall clock has no effect.
//   - Before calling [Tracker.Evaluate], the caller has polled every member and rechecked the
//     [Tracker.Disputes].
//
// # Guarantees
//
//  1. A node is reported as down only if no responding member can reach it. Otherwise the broken
//     link is reported. This is SWIM's indirect probe (Das, Gupta and Motivala, DSN 2002, section
//     3.1).
//  2. Each fault is reported once. A finding suppresses the findings that are only its
//     consequences.
//  3. No finding claims that requests succeed while failures are being observed.
//  4. A finding's start time is when any member first observed it, even on a node that started
//     later.
//  5. Restarts, joins and leaves cause no warning unless they are overdue.
//  6. Memory use is bounded by one report and one hour of history per member, plus 500 events.
//
// Findings are informational. They never affect request routing or data movement.
package diagnosis
