// Package backupcmd has the commands that back up, restore, export and import data. The commands
// follow the conventions of package [cli].
package backupcmd

import "starling/cmd/internal/cli"

// Commands lists the top-level commands of this package.
var Commands = cli.Commands{
	cli.GroupBackup: {newBackupCommand, newRestoreCommand, newExportCommand, newImportCommand},
}
