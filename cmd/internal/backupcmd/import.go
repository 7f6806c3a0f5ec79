package backupcmd

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/internal/words"
	"starling/tools/importer"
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
		Long: `Import one key from each line of FILE or standard input. Each line is a JSON object
with key and value, and optionally content_type, meta and ttl (measured from the
time of the import). Use key_base64 and value_base64 for data that is not UTF-8.
The file must be UTF-8, with or without a byte order mark.

An imported value replaces the key's current value, in every conflict mode. A key
that already has the value is not written and its ttl is not renewed, so importing
a file twice changes nothing. If several lines have the same key, the last one wins,
unless their field siblings marks them as concurrent values. Create the bucket first
if it needs a conflict mode. Counters are set to the imported count, which needs all
nodes up. Lines are grouped by partition and sent in concurrent batches of up to 500
lines or 1 MiB, with strict quorums unless you choose otherwise.

If the import of a file is interrupted, run the same command again to resume it.
Progress is saved in FILE.import-state (or --state), which is deleted at the end.
A line that is sent again does not undo newer writes. For counters whose requests
got no response, that holds only if you resume within 20 minutes. The import stops
at the first line that cannot be written; all earlier lines have then been written.

The summary reports lines that replace each other, and lines that need a property
which the bucket lacks. --dry-run checks the syntax and prints the same report.

An import into a linked bucket also replaces the values at the other site.

Use --from to import from another store:

  redis     FILE is a Redis or Valkey RDB file; database N goes to BUCKET-N
  etcd      FILE is the output of etcdctl snapshot save
  consul    FILE is the output of consul kv export or consul snapshot save
  dynamodb  FILE is the directory of an export to S3, or the output of a scan;
            --description also declares the table's secondary indexes
  riak      the only argument is a list of running nodes, HOST[:8087],...

These imports create the buckets that they need, and write only keys that are
missing or different. You can therefore repeat an import, or verify it afterwards
with --dry-run. The output lists the data that had to be changed or left out, and
the exit code is 5 if anything was left out. docs/how-to/moving-in.md describes how each
kind of data is converted.`,
		Example: `  starling import carts carts.ndjson
  starling export carts | starling import carts-copy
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
		if store.from != "ndjson" {
			if sites := a.OtherSites(cmd.Context()); sites != "" {
				a.Note("Warning: values that are imported into a linked bucket also reach %s.", sites)
			}
			return importStore(cmd.Context(), a, o, &store, store.source(args, o.concurrency))
		}

		o.bucket = args[0]
		o.destination, err = a.FetchBucket(cmd.Context(), o.bucket)
		switch b := o.destination; {
		case err != nil && o.dryRun:
			a.Note("could not check the lines against the bucket's properties: %s", cli.ErrorText(err))
		case err == nil && !o.dryRun && len(b.LinkedSites) > 0:
			a.Note("Warning: the import also replaces values at the other sites (%s).", words.List(b.LinkedSites))
		}

		if len(args) == 1 || args[1] == "-" {
			if o.statePath != "" {
				return cli.Usagef(
					"--state requires a FILE: an import from standard input cannot be resumed")
			}
			return importFrom(cmd.Context(), a, o, a.In, nil)
		}

		f, err := os.Open(args[1])
		if err != nil {
			return cli.AsUsageError(err)
		}
		defer func() { _ = f.Close() }() // the file is read-only

		info, err := f.Stat()
		switch {
		case err != nil:
			return err
		case info.IsDir():
			return cli.Usagef("%s is a directory", args[1])
		case !info.Mode().IsRegular() && o.statePath != "":
			return cli.Usagef("--state requires a regular file: an import from %s cannot be resumed", args[1])
		case !info.Mode().IsRegular(), o.dryRun: // a pipe, such as <(zcat lines.gz), cannot be resumed
			return importFrom(cmd.Context(), a, o, f, nil)
		case o.statePath == "":
			o.statePath = args[1] + ".import-state"
		}

		return importFrom(cmd.Context(), a, o, f, f)
	}

	f := cmd.Flags()
	f.IntVar(&o.concurrency, "concurrency", 4, "number of batches to send concurrently")
	f.StringVar(&o.statePath, "state", "",
		"`file` in which to save the progress of the import (default FILE.import-state)")
	f.BoolVar(&o.dryRun, "dry-run", false, "show what would be imported, without writing anything")
	store.add(cmd)
	quorum.Add(cmd, true, true)
	return cmd
}

// importOptions holds the flags and arguments of "starling import".
type importOptions struct {
	bucket      string
	destination *client.Bucket // nil if the bucket could not be fetched
	consistency client.Consistency
	concurrency int
	dryRun      bool
	statePath   string // empty if progress is not saved
}

// importFrom imports the JSON lines in input. file is the same input as a regular file, or nil if
// the import is not resumable.
func importFrom(ctx context.Context, a *cli.App, o importOptions, input io.Reader, file *os.File) error {
	review := &importReview{bucket: o.destination, keys: newKeyLog(keyLogLimit)}
	defer review.keys.close()

	imp := &lineImporter{opts: o, state: newImportState(o.bucket), file: file, review: review}
	var size int64
	if file != nil {
		_, err := os.Stat(o.statePath)
		resuming := !errors.Is(err, os.ErrNotExist)
		if imp.state, err = loadImportState(o.statePath, o.bucket, file); err != nil {
			return err
		}
		if resuming {
			imp.maybeSent = maxUnsavedLines
		}
		if _, err = file.Seek(imp.state.Offset, io.SeekStart); err != nil {
			return err
		}

		info, err := file.Stat()
		if err != nil {
			return err
		}

		size = info.Size()
		if imp.state.Offset > 0 {
			a.Note("resuming after line %d", imp.state.Lines)
		}
		if err := review.addEarlierLines(ctx, io.NewSectionReader(file, 0, imp.state.Offset)); err != nil {
			return err
		}
	}

	c, batch, err := a.DialBulk(o.consistency)
	if err != nil {
		return err
	}
	defer c.Close()

	imp.send = func(context.Context, []client.Op, bool) ([]importer.Result, error) { return nil, nil }
	if !o.dryRun {
		replacer, err := importer.NewReplacer(ctx, c, o.bucket, batch)
		if err != nil {
			return err
		}
		imp.send = replacer.Replace
		imp.position = replacer.Position
		if file != nil {
			replacer.Journal = imp
		}
	}

	bar := a.NewProgressBar()
	defer bar.Clear()

	start := time.Now()
	before := imp.state
	imp.progress = func(lines, bytes int64) {
		bar.Draw(importProgressLine(before, lines, bytes, size, time.Since(start)))
	}
	err = imp.run(cli.CancelOnSignal(ctx, func() {}), input)
	bar.Clear()

	done := importDoc{
		Bucket:    o.bucket,
		Lines:     imp.state.Lines,
		Bytes:     imp.state.Offset,
		Complete:  err == nil,
		Written:   imp.written,
		Unchanged: imp.unchanged,
		Seconds:   time.Since(start).Seconds(),
		DryRun:    o.dryRun,
	}

	if err == nil {
		done.Keys, done.Changes, err = review.finish()
	}

	return errors.Join(err, printImport(a, done))
}

// importDoc is the JSON output of an import of JSON lines. Lines and Bytes measure the acknowledged
// part of the input, including earlier runs. Written and Unchanged count only the lines of this
// run, by whether their key was written.
type importDoc struct {
	Bucket    string  `json:"bucket"`
	Lines     int64   `json:"lines"`
	Bytes     int64   `json:"bytes"`
	Written   int64   `json:"written"`
	Unchanged int64   `json:"unchanged"`
	Seconds   float64 `json:"seconds"`
	Complete  bool    `json:"complete"`
	DryRun    bool    `json:"dry_run,omitempty"`
	// Keys counts the distinct keys of the whole input. Both fields are set only if Complete is
	// true.
	Keys    int64           `json:"keys"`
	Changes []*importChange `json:"changes,omitempty"`
}

func printImport(a *cli.App, d importDoc) error {
	if a.Output == cli.OutputJSON {
		return a.PrintJSON(d)
	}

	for _, change := range d.Changes {
		if err := a.PrintLine(cli.Amber, "%v", change); err != nil {
			return err
		}
	}

	if d.DryRun {
		return a.PrintLine(cli.Plain, "checked %s; nothing was written", words.Count(d.Lines, "line"))
	}

	s, state := cli.Plain, "imported"
	if !d.Complete {
		s, state = cli.Amber, "stopped after"
	}

	return a.PrintLine(s, "%s %s (%s); this run wrote %d and left %d unchanged in %.1f s, %.0f lines/s",
		state, words.Count(d.Lines, "line"), words.Bytes(d.Bytes), d.Written,
		d.Unchanged, d.Seconds, float64(d.Written+d.Unchanged)/max(d.Seconds, 1e-3))
}

// importProgressLine formats the progress of a run that began at the state before, and has imported
// the given lines and bytes. size is the size of the input in bytes, or 0 if it is unknown.
func importProgressLine(before importState, lines, bytes, size int64, elapsed time.Duration) string {
	count := words.Count(before.Lines+lines, "line")
	if size <= before.Offset {
		return count + ", " + words.Bytes(before.Offset+bytes) + cli.FormatRate(lines, "line", 0, elapsed)
	}

	return cli.RenderBar("importing", float64(before.Offset+bytes)/float64(size)) + ": " + count +
		cli.FormatRate(lines, "line", float64(bytes)/float64(size-before.Offset), elapsed)
}
