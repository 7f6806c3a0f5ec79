// Command bench measures the speed and cost of local clusters of real processes. "make bench"
// describes its scenarios, and package [harness] explains how they run.
package main

import "starling/tools/lab/harness"

var scenarios = []harness.Scenario{
	{Name: "overview", Define: overview},
	{Name: "versus", Define: versus},
	{Name: "scale", Define: scale},
	{Name: "maps", Define: mapCost},
	{Name: "changes", Define: feedCost},
	{Name: "links", Define: links},
	{Name: "zones", Define: zoneCost},
	{Name: "tls", Define: tlsCost},
	{Name: "etcd", Define: compareEtcd},
	{Name: "faults", Define: faults},
	{Name: "carts", Define: cartAvailability},
	{Name: "tail-latency", Define: tailLatency},
	{Name: "client-cost", Define: clientCost},
	{Name: "grow", Define: grow},
	{Name: "converge", Define: converge},
	{Name: "scrub", Define: scrub},
	{Name: "bulk", Define: bulk},
	{Name: "backup", Define: backup},
}

func main() { harness.Main("bench", scenarios) }
