// Package accesscmd has the commands that manage certificates, users and tokens. The commands
// follow the conventions of package [cli].
package accesscmd

import "starling/cmd/internal/cli"

// Commands lists the top-level commands of this package.
var Commands = cli.Commands{
	cli.GroupAccess: {newCertCommand, newUserCommand, newTokenCommand, newWhoamiCommand},
}
