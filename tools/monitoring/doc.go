// Package monitoring has what Prometheus records and alerts on and what Grafana shows. [Files]
// renders the rules, the dashboards, docs/reference/metrics.md and the list of docs/runbooks; "make
// monitoring" writes them. All else there is written by hand: a runbook says what an alert means
// and what somebody who is called does.
//
//  1. What a node exposes is the catalogue: a test of server compares
//     it with a real node. Every query of this package uses metrics and labels of
//     the catalogue alone: package prometheus2 parses them. So a metric that changes its name
//     breaks the tests, not a dashboard at night.
//  2. The files in the repository are what [Files] renders.
//  3. Every alert has a severity, a summary, and a runbook, which tells the truth about the rule
//     and names panels that there are; and a case in which it fires and one in which it does not,
//     which promtool runs.
//  4. Every panel says what it shows and in which unit, and counters that only
//     rise are shown as rates.
//  5. With a cluster under load every query gives data, but for those that are
//     declared to be empty while all is well: a test of test/e2e asks a
//     real Prometheus.
//
// Severities: critical is for what clients feel or what loses data, and wakes
// somebody; warning is for what the cluster bears, and is for the day.
package monitoring
