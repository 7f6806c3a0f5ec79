// Package labcmd has the commands that run local clusters and inject faults into them. No other
// command can enable fault injection. The commands follow the conventions of package [cli].
package labcmd

import "starling/cmd/internal/cli"

// Commands lists the top-level commands of this package.
var Commands = cli.Commands{
	cli.GroupStart:   {newDemoCommand, newLabCommand},
	cli.GroupCluster: {newLabNodeCommand, newLabClusterCommand, newLabJanitorCommand},
}
