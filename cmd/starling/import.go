package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

// Bounds of the batches of an import.
const (
	maxImportLines = 500
	maxImportBytes = 1 << 20
	maxImporters   = 64
)

func newImportCommand(a *app) *cobra.Command {
	var o importOptions
	var quorum quorumFlags
	var store storeFlags
	cmd := &cobra.Command{
		Use:   "import BUCKET [FILE]",
		Short: "Write many keys from lines of JSON, or from another store",
		Long: `Write one key for each line of FILE, or of standard input. A line is a JSON object
with key and value, and optionally content_type, meta and ttl (counted from the
import). Keys and values that are not UTF-8 are given as key_base64 and
value_base64. The file is UTF-8, with or without a byte order mark.

A value replaces what its key has, so a file can be imported twice; if several
lines have the same key, the last one stays. Lines are sent in batches of up to
500 or 1 MiB, several at once. Buckets of counters accept no values, and so no
imports.

An interrupted import of a file resumes when it is run again: FILE.import-state, or
--state, remembers up to where all lines are acknowledged, and is deleted at the
end. A line that is sent again counts as the same put, and does not overwrite what
others have written since. An import stops at the first line that cannot be
written; all lines before it are written. --dry-run only checks the form of the lines.

With --from, the keys come from another store:

  redis     FILE is an RDB file of Redis or Valkey; database N goes to BUCKET-N
  etcd      FILE is from etcdctl snapshot save
  consul    FILE is from consul kv export, or consul snapshot save
  dynamodb  FILE is the directory of an export to S3, or the output of a scan
  riak      the only argument is the running nodes, HOST[:8087],...

Such an import declares its buckets, and writes each key that is absent or differs.
So it can be run again, and a --dry-run afterwards verifies it. It counts and names
what it had to change or leave out, and exits with 5 if anything was left out.
docs/moving-in.md says what becomes of each kind of data.`,
		Example: `  starling import carts carts.ndjson
  starling export carts | starling import carts-copy
  starling import --from redis sessions dump.rdb --dry-run --report notes.ndjson
  starling import --from riak riak1,riak2,riak3 --riak-bucket default --riak-bucket maps/users`,
		Args: store.check,
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if o.consistency, err = quorum.consistency(cmd.Flags(), true); err != nil {
			return err
		}
		if o.concurrency < 1 || o.concurrency > maxImporters {
			return usagef("--concurrency %d: 1 to %d are allowed", o.concurrency, maxImporters)
		}
		if store.from != "ndjson" {
			return a.importStore(cmd.Context(), o, &store, store.source(args, o.concurrency))
		}
		o.bucket = args[0]
		if len(args) == 1 || args[1] == "-" {
			if o.statePath != "" {
				return usagef("--state: standard input cannot be gone on with; give a FILE")
			}
			return a.importFrom(cmd.Context(), o, a.in, nil)
		}
		f, err := os.Open(args[1])
		if err != nil {
			return usageError{err}
		}
		defer func() { _ = f.Close() }() // only read from
		info, err := f.Stat()
		switch {
		case err != nil:
			return err
		case info.IsDir():
			return usagef("%s is a directory", args[1])
		case !info.Mode().IsRegular() && o.statePath != "":
			return usagef("--state: %s cannot be gone on with, it is no regular file", args[1])
		case !info.Mode().IsRegular(), o.dryRun: // no state is kept of a pipe, such as <(zcat lines.gz)
			return a.importFrom(cmd.Context(), o, f, nil)
		case o.statePath == "":
			o.statePath = args[1] + ".import-state"
		}
		return a.importFrom(cmd.Context(), o, f, f)
	}
	f := cmd.Flags()
	f.IntVar(&o.concurrency, "concurrency", 4, "concurrent batches")
	f.StringVar(&o.statePath, "state", "", "`file` that remembers how far the import is (default FILE.import-state)")
	f.BoolVar(&o.dryRun, "dry-run", false, "say what would be done, and write nothing")
	store.add(cmd)
	quorum.add(cmd, true, true)
	return cmd
}

// importOptions are those of one import.
type importOptions struct {
	bucket      string
	consistency client.Consistency
	concurrency int
	dryRun      bool
	statePath   string // empty: none is kept
}

// importFrom imports lines. file is nil where the input is not one.
func (a *app) importFrom(ctx context.Context, o importOptions, input io.Reader, file *os.File) error {
	imp := &lineImporter{opts: o, state: newImportState(o.bucket), file: file}
	var size int64
	if file != nil {
		_, err := os.Stat(o.statePath)
		again := !errors.Is(err, os.ErrNotExist)
		if imp.state, err = loadImportState(o.statePath, o.bucket, file); err != nil {
			return err
		}
		if again {
			imp.repeated = imp.state.Lines + int64((maxAhead*maxImporters+1)*maxImportLines)
		}
		if _, err = file.Seek(imp.state.Offset, io.SeekStart); err != nil {
			return err
		}
		info, err := file.Stat()
		if err != nil {
			return err
		}
		if size = info.Size(); imp.state.Offset > 0 {
			a.note("going on behind line %d", imp.state.Lines)
		}
	}
	c, batch, err := a.dialBulk(o.consistency)
	if err != nil {
		return err
	}
	defer c.Close()
	imp.send = func(ctx context.Context, ops []client.Op, first bool) ([]client.Result, error) {
		if o.dryRun {
			return nil, nil
		}
		batch := batch
		batch.FirstTry = first
		return c.Batch(ctx, o.bucket, ops, &batch)
	}
	bar := a.newBar()
	defer bar.clear()
	start, before := time.Now(), imp.state
	imp.progress = func(s importState) { bar.draw(importLine(s, before, size, time.Since(start))) }
	err = imp.run(endAtSignal(ctx, func() {}), input)
	bar.clear()
	done := importDoc{Bucket: o.bucket, Lines: imp.state.Lines, Bytes: imp.state.Offset, Complete: err == nil,
		Written: imp.state.Lines - before.Lines, Seconds: time.Since(start).Seconds()}
	if o.dryRun {
		done.DryRun, done.Written = true, 0
	}
	return errors.Join(err, a.printImport(done))
}

// importDoc is what became of an import. Lines and Bytes are those of the input
// that are acknowledged, Written the lines of this call.
type importDoc struct {
	Bucket   string  `json:"bucket"`
	Lines    int64   `json:"lines"`
	Bytes    int64   `json:"bytes"`
	Written  int64   `json:"written"`
	Seconds  float64 `json:"seconds"`
	Complete bool    `json:"complete"`
	DryRun   bool    `json:"dry_run,omitempty"`
}

func (a *app) printImport(d importDoc) error {
	if a.output == outputJSON {
		return a.printJSON(d)
	}
	if d.DryRun {
		return a.printLine(plain, "checked %s; nothing was written", words.Count(d.Lines, "line"))
	}
	s, state := plain, "imported"
	if !d.Complete {
		s, state = amber, "stopped after"
	}
	return a.printLine(s, "%s %s, %s; %s written in %.1f s, %.0f/s",
		state, words.Count(d.Lines, "line"), words.Count(d.Bytes, "byte"), words.Count(d.Written, "line"), d.Seconds, float64(d.Written)/max(d.Seconds, 1e-3))
}

// importLine is the progress of an import of size bytes; 0: not known.
func importLine(now, before importState, size int64, took time.Duration) string {
	line := words.Count(now.Lines, "line") + ", " + words.Count(now.Offset, "byte")
	if size > 0 {
		line = gauge("importing", float64(now.Offset)/float64(size)) + ": " + words.Count(now.Lines, "line")
	}
	if seconds := took.Seconds(); seconds >= 1 {
		line += fmt.Sprintf(", %.0f/s", float64(now.Lines-before.Lines)/seconds)
	}
	return line
}
