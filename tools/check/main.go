// Command check tests the correctness of local clusters of real processes, in scenarios that are
// too long for "make test". "make check" describes them, and package [harness] explains how they
// run.
package main

import "starling/tools/harness"

var scenarios = []harness.Scenario{
	{Name: "mirror", Define: mirrorScenario},
	{Name: "linearizable", Define: linearizable},
	{Name: "bank", Define: bank},
	{Name: "membership", Define: membershipFaults},
	{Name: "backup-faults", Define: backupFaults},
	{Name: "backup-bank", Define: backupBank},
	{Name: "disaster", Define: disaster},
	{Name: "sites", Define: replaceSite},
	{Name: "memory", Define: memory},
	{Name: "large-partition", Define: largePartition},
	{Name: "soak", Define: soak},
	{Name: "quiet-day", Define: quiet},
}

func main() { harness.Main("check", scenarios) }
