// Command bench measures the speed and cost of local clusters of real processes. "make bench"
// describes its scenarios, and package [harness] explains how they run.
package main

import "starling/tools/harness"

// shortRounds is the short form of the scenarios that use [defineRounds].
const shortRounds = "-rounds 1 -turn 200ms -warm-up 200ms"

var scenarios = []harness.Scenario{
	{Name: "overview", Define: overview, Short: shortRounds},
	{Name: "versus", Define: versus, Short: shortRounds},
	{Name: "scale", Define: scale, Short: shortRounds},
	{Name: "maps", Define: mapCost, Short: shortRounds},
	{Name: "indexes", Define: indexCost, Short: shortRounds + " -documents 1000 -removed 1000 -freeze 1s"},
	{Name: "changes", Define: feedCost, Short: shortRounds},
	{Name: "links", Define: links, Short: "-length 1s"},
	{Name: "zones", Define: zoneCost, Short: "-requests 1"},
	{Name: "tls", Define: tlsCost, Short: shortRounds},
	{Name: "etcd", Define: compareEtcd, Short: shortRounds},
	{Name: "busy-key", Define: busyKey, Short: shortRounds},
	{Name: "transactions", Define: transactions, Short: shortRounds},
	{Name: "dynamodb", Define: dynamoDB, Short: shortRounds},
	{Name: "failover", Define: failover, Short: "-duration 1s -rate 50"},
	{
		Name:   "faults",
		Define: faults,
		Short:  "-faults restart -capacity 500ms -healthy 500ms -onset 500ms -during 500ms -after 500ms",
	},
	{Name: "carts", Define: cartAvailability, Short: "-faults none,two-killed -rounds 1 -duration 1s -rate 50"},
	{
		Name:   "tail-latency",
		Define: tailLatency,
		Short:  "-faults hang -duration 1s -rate 50 -script-rate 50 -overload-turns 1 -overload-calls 16",
	},
	{Name: "client-cost", Define: clientCost, Short: "-rounds 1 -turn 50ms"},
	{Name: "grow", Define: grow, Short: "-keys 1000 -connections 2 -steady 500ms -turns 1"},
	{
		Name:   "converge",
		Define: converge,
		Short:  "-keys 2000 -changed 20 -quiet 1s -idle 1s -million-keys 2000 -interval 200ms",
	},
	{Name: "scrub", Define: scrub, Short: "-megabytes 1 -rest 200ms"},
	{Name: "steady", Define: steady, Short: "-keys 1000 -duration 1s -min-age 0s -rows get,rolling-restart"},
	{Name: "bulk", Define: bulk, Short: "-keys 1000 -calls 1000"},
	{Name: "backup", Define: backup, Short: "-keys 2000 -turn 50ms -pairs 1"},
	{Name: "backup-waits", Define: backupWaits, Short: "-keys 2000 -rounds 1"},
}

func main() { harness.Main("bench", scenarios) }
