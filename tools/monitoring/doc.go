// Package monitoring defines the Prometheus recording rules and alerts, and the Grafana dashboards.
// [Files] renders the rules, the dashboards, docs/reference/metrics.md and the index of
// docs/runbooks, and "make monitoring" writes them. The runbooks themselves are written by hand.
// Each explains what an alert means and what the on-call engineer should do.
//
// Tests enforce these invariants:
//
//  1. The metrics catalogue matches what a real node exposes, and every query uses only metrics and
//     labels from the catalogue (package prometheus2 parses the queries). Renaming a metric
//     therefore breaks a test instead of a dashboard.
//  2. The files in the repository match the output of [Files].
//  3. Every alert has a severity, a summary, and a runbook that repeats them correctly and names
//     only existing panels. It also has one promtool test case in which it fires and one in which
//     it does not.
//  4. Every panel has a description and a unit, and counters are shown as rates.
//  5. On a cluster under load, every query returns data unless it is declared to be empty in a
//     healthy cluster. A test in test/e2e checks this against a real Prometheus.
//
// An alert is critical if clients are affected or data may be lost, and should page someone. It is
// a warning if the cluster tolerates the problem and it can wait for working hours.
package monitoring
