package backupcmd

import (
	"github.com/spf13/cobra"

	"starling/client"
	"starling/cmd/internal/cli"
)

// Limits on the lines and bytes in an import batch, and on the number of concurrent batches.
const (
	maxImportLines       = 500
	maxImportBytes       = 1 << 20
	maxImportConcurrency = 64
)

// maxUnsavedLines bounds how far an interrupted import may have run ahead of its saved state. One
// more window allows for siblings, and for the delay in saving the progress of small windows.
const maxUnsavedLines = (windowFactor + 1) * max(maxWindowBatches, maxImportConcurrency) * maxImportLines

func newImportCommand(a *cli.App) *cobra.Command {
	var o importOptions
	var quorum cli.QuorumFlags
	var store storeFlags
	cmd := &cobra.Command{
		Use:   "import BUCKET [FILE]",
		Short: "Import keys from JSON lines or from another store",
		Long: `Import one key from each JSON object in FILE or standard input. The objects follow
each other, usually one per line, or form an array. Each has key and value, and
optionally content_type, meta, and expires_at or ttl. A value that is not a string is
stored as JSON. Use key_base64 and value_base64 for data that is not UTF-8. With --key,
each object is a plain document, which is stored under the key in that field.

The input may be compressed with gzip. It is UTF-8, unless it has a byte order mark
or you pass --encoding. The whole input is checked before anything is written, so a
pipe is first copied to $TMPDIR. --dry-run stops there, and prints the same summary.

The import of an export declares a new bucket with the exported mode and properties,
or a new table. Values keep their expiry times, and those that have expired are skipped.

If any key of the input exists, or the same import has finished before, nothing is
written and the exit code is 5. With --overwrite, the input replaces the current
values, and brings back keys that were deleted. Counters are set to the imported
count, which needs all nodes up. An import into a linked bucket reaches all its sites.

If an import is interrupted, run the same command again to resume it. The progress of
a file of JSON objects is saved in FILE.import-state, and that of other imports under
~/.local/state/starling.

The summary lists what had to be changed or left out, and the exit code is 5 if
anything was left out. That includes a line whose key a later line replaces.
docs/operate/import.md has the details.

Use --from to import from another store:

  redis     FILE is a Redis or Valkey RDB file; database N goes to BUCKET-N
  etcd      FILE is the output of etcdctl snapshot save
  consul    FILE is the output of consul kv export or consul snapshot save
  dynamodb  FILE is the directory of an export to S3, or the output of a scan;
            BUCKET becomes a table, with the indexes of --description
  riak      the only argument is a list of running nodes, HOST[:8087],...

These imports create the buckets that they need. Verify them afterwards with
--dry-run. docs/operate/moving-in.md describes how each kind of data is converted.`,
		Example: `  starling import carts carts.ndjson
  starling export carts | starling import carts-copy
  starling import people people.json.gz --key id
  starling import --from redis sessions dump.rdb --dry-run --report notes.ndjson
  starling import --from dynamodb orders export --description table.json
  starling import --from riak riak1,riak2,riak3 --riak-bucket default --riak-bucket maps/users`,
		Args: store.validate,
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if o.consistency, err = quorum.Consistency(cmd.Flags(), true); err != nil {
			return err
		}
		if o.concurrency < 1 || o.concurrency > maxImportConcurrency {
			return cli.Usagef("invalid --concurrency %d: must be between 1 and %d",
				o.concurrency, maxImportConcurrency)
		}
		if store.from == "ndjson" {
			o.bucket = args[0]
			return importFile(cmd.Context(), a, o, lineInput{encoding: store.encoding, keyFields: store.key}, args[1:])
		}

		if sites := a.OtherSites(cmd.Context()); sites != "" {
			a.Note("Warning: values that are imported into a linked bucket also reach %s.", sites)
		}
		return importStore(cmd.Context(), a, o, &store, args)
	}

	f := cmd.Flags()
	f.IntVar(&o.concurrency, "concurrency", 4, "number of batches to send concurrently")
	f.StringVar(&o.statePath, "state", "",
		"`file` in which to save the progress of the import")
	f.BoolVar(&o.overwrite, "overwrite", false, "replace existing values, and bring back keys that were deleted")
	f.BoolVar(&o.dryRun, "dry-run", false, "show what would be imported, without writing anything")
	store.add(cmd)
	quorum.Add(cmd, true, true)
	return cmd
}

// importOptions holds the flags and arguments of "starling import".
type importOptions struct {
	bucket      string
	consistency client.Consistency
	concurrency int
	dryRun      bool
	overwrite   bool
	statePath   string // empty if progress is not saved
}
