// Package nodecmd has the commands that run a node, show its settings and probe its health. The
// commands follow the conventions of package [cli].
package nodecmd

import "starling/cmd/internal/cli"

// Commands lists the top-level commands of this package.
var Commands = cli.Commands{
	cli.GroupStart:   {newTestNodeCommand},
	cli.GroupCluster: {newServeCommand, newConfigCommand, newProbeCommand},
}
