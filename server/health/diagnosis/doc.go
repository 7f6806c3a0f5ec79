// Package diagnosis is the one place that judges a cluster's health. The commands status,
// doctor and safe-to-stop, the console and the alerts all show its findings, and judge
// nothing themselves. It is pure: package observer is its shell.
//
// Once in an [Interval] each node asks every other for its [Report]: facts about itself, and
// about its links to the others. A [Tracker] keeps these and judges them. All nodes apply the
// same rules to the same reports, so they give the same answer without a leader. The reports
// also feed the tracker's traffic history and its list of events, which therefore outlive the
// node that they are about.
//
// # Requirements
//
//   - Times come from a monotonic clock. Nodes send each other ages, not times, so a wrong
//     wall clock distorts nothing.
//   - Before [Tracker.Judge], every member was asked, and then asked again about the
//     [Tracker.Disputes].
//
// # Guarantees
//
//  1. A node is down only if no member that answers reaches it. Otherwise the link is named.
//     This is the indirect probe of SWIM (Das, Gupta and Motivala, DSN 2002, section 3.1).
//  2. A fault is named once: a finding suppresses those that merely follow from it.
//  3. No finding says that requests succeed while they are seen to fail.
//  4. A finding dates from when any member first noticed it, also at a node that started later.
//  5. Restarts, joins and leaves cause no warning unless they are overdue.
//  6. Memory is bounded: a report and an hour of history for each member, and 500 events.
//
// Findings only inform. No request is routed by them, and no data moves because of them.
package diagnosis
