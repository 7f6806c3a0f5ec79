// Package datacmd has the commands that read, write, list, query, watch and lock keys, and
// that manage buckets. The commands follow the conventions of package [cli].
package datacmd

import "starling/cmd/internal/cli"

// Commands lists the top-level commands of this package.
var Commands = cli.Commands{
	cli.GroupData: {
		newGetCommand, newWatchCommand, newPutCommand, newPatchCommand, newDeleteCommand,
		newAddCommand, newTransactCommand, newLsCommand, newQueryCommand, newBucketCommand, newLockCommand,
		newLockGuardCommand, newLeaseCommand,
	},
}
