package backupcmd

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/spf13/cobra"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/ianaindex"
	"golang.org/x/text/encoding/unicode"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/config"
	"starling/importer"
	"starling/importer/source"
	"starling/internal/safefile"
	"starling/internal/words"
)

var importFormats = []string{"ndjson", "redis", "etcd", "consul", "dynamodb", "riak"}

// formatFlags lists the import flags that are valid only with certain --from formats.
var formatFlags = []struct{ flags, formats []string }{
	{[]string{"r", "pr", "sloppy"}, []string{"ndjson"}},
	{[]string{"report", "rename"}, importFormats[1:]},
	{[]string{"skip-leased"}, []string{"etcd", "consul"}},
	{[]string{"key"}, []string{"ndjson", "dynamodb"}},
	{[]string{"encoding"}, []string{"ndjson", "consul", "dynamodb"}},
	{[]string{"description", "ttl-attribute", "plain-json", "pad-sort-key"}, []string{"dynamodb"}},
	{[]string{"riak-bucket", "riak-http"}, []string{"riak"}},
}

// storeFlags holds the flags for importing from another store.
type storeFlags struct {
	from, report string
	rename       map[string]string
	skipLeased   bool
	description  string
	key          []string
	encoding     encoding.Encoding
	dynamoDB     source.DynamoDB
	riak         source.Riak
}

func (s *storeFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&s.from, "from", "ndjson", "`format`: "+strings.Join(importFormats, ", "))
	f.StringVar(&s.report, "report", "",
		"write a JSON line to this new `file` for each key that was left out, changed, skipped or replaced")
	f.StringToStringVar(&s.rename, "rename", nil, "import a bucket under a different name: `OLD=NEW`")
	f.BoolVar(&s.skipLeased, "skip-leased", false, "etcd, consul: skip keys that have a lease or are locked")
	f.StringVar(&s.description, "description", "",
		"dynamodb: `file` with the output of aws dynamodb describe-table, for the key, indexes and settings")
	f.StringSliceVar(&s.key, "key", nil,
		"`fields` that hold the key of plain documents, such as id or /user/id; dynamodb: PARTITION[,SORT]")
	f.Func("encoding", "`name` of the encoding of JSON without a byte order mark, such as windows-1252 (default UTF-8)",
		s.setEncoding)
	f.StringVar(&s.dynamoDB.TTLAttribute, "ttl-attribute", "",
		"dynamodb: `name` of the attribute that holds an item's expiry time")
	f.BoolVar(&s.dynamoDB.PlainJSON, "plain-json", false,
		"dynamodb: convert the items to plain JSON in an ordinary bucket, instead of making a table")
	f.IntVar(&s.dynamoDB.SortKeyDigits, "pad-sort-key", 0,
		"dynamodb: with --plain-json, pad a numeric sort key to this many `digits`, so that it keeps its order")
	f.StringArrayVar(&s.riak.Buckets, "riak-bucket", nil,
		"riak: bucket type or bucket to import, `TYPE[/BUCKET]`; repeatable")
	f.StringVar(&s.riak.HTTP, "riak-http", "",
		"riak: `URL` of a node's HTTP interface (default port 8098 of the first node)")
	cli.CompleteFlag(cmd, "from", importFormats...)
}

func (s *storeFlags) setEncoding(name string) error {
	e, _ := ianaindex.IANA.Encoding(name) // It is also nil for a name that is known but not supported.
	if e == nil {
		return errors.New("must be an IANA name, such as windows-1252, IBM850, Shift_JIS or UTF-16LE")
	}
	if e != unicode.UTF8 { // That decoder would replace invalid bytes.
		s.encoding = e
	}
	return nil
}

// validate checks that the flags and arguments are valid for the --from format.
func (s *storeFlags) validate(cmd *cobra.Command, args []string) error {
	if !slices.Contains(importFormats, s.from) {
		return cli.Usagef("invalid --from %s: must be one of %s", s.from, strings.Join(importFormats, ", "))
	}

	for _, only := range formatFlags {
		err := cli.RejectFlags(cmd, "--from "+strings.Join(only.formats, ", "), only.flags...)
		if err != nil && !slices.Contains(only.formats, s.from) {
			return err
		}
	}

	s.dynamoDB.Key = s.key
	if cmd.Flags().Changed("description") {
		if err := s.readDescription(); err != nil {
			return err
		}
	}

	switch isPadded := cmd.Flags().Changed("pad-sort-key"); {
	case s.from == "riak" && len(s.riak.Buckets) == 0:
		return cli.Usagef("--riak-bucket is required: Riak does not let clients list bucket types, " +
			"so pass each type shown by riak admin bucket-type list, including default")
	case s.from == "riak":
		return cli.ExactArgs("NODE[,NODE...]")(cmd, args)
	case s.from == "dynamodb" && len(s.dynamoDB.Key) != 1 && len(s.dynamoDB.Key) != 2:
		return cli.Usagef("--key must name the table's partition key, and its sort key if it has one: " +
			"pass --key id,created, or --description FILE")
	case isPadded && !s.dynamoDB.PlainJSON:
		return cli.Usagef("--pad-sort-key needs --plain-json: a table sorts numbers by value without it")
	case isPadded && len(s.dynamoDB.Key) != 2:
		return cli.Usagef("--pad-sort-key needs a sort key: --key PARTITION,SORT")
	case isPadded && (s.dynamoDB.SortKeyDigits < 1 || s.dynamoDB.SortKeyDigits > source.MaxSortKeyDigits):
		return cli.Usagef("--pad-sort-key must be from 1 to %d", source.MaxSortKeyDigits)
	case cmd.Flags().Changed("key") && len(s.key) == 0:
		return cli.Usagef("--key is empty: name the field that holds the key")
	case s.from == "ndjson" && len(args) != 2:
		return cli.ExactArgs("BUCKET")(cmd, args)
	}

	return cli.ExactArgs("BUCKET", "FILE")(cmd, args)
}

// readDescription takes the key and the settings of a DynamoDB table from --description.
func (s *storeFlags) readDescription() error {
	table, err := source.ReadDynamoTable(s.description, s.encoding)
	if err != nil {
		return cli.Usagef("--description: %w", err)
	}
	if s.dynamoDB.Key != nil && !slices.Equal(s.dynamoDB.Key, table.Key()) {
		return cli.Usagef("--key %s contradicts --description, whose key is %s: omit --key",
			strings.Join(s.dynamoDB.Key, ","), strings.Join(table.Key(), ","))
	}

	s.dynamoDB.Table = table
	s.dynamoDB.Key = table.Key()
	return nil
}

func (s *storeFlags) source(args []string, concurrency int) source.Source {
	switch s.from {
	case "redis":
		return source.Redis{Bucket: args[0], Path: args[1]}
	case "etcd":
		return source.Etcd{Bucket: args[0], Path: args[1], SkipLeased: s.skipLeased}
	case "consul":
		return source.Consul{Bucket: args[0], Path: args[1], SkipLeased: s.skipLeased, Encoding: s.encoding}
	case "dynamodb":
		s.dynamoDB.Bucket = args[0]
		s.dynamoDB.Path = args[1]
		s.dynamoDB.Encoding = s.encoding
		return s.dynamoDB
	}

	for node := range strings.SplitSeq(args[0], ",") {
		host, port, err := net.SplitHostPort(node)
		if err != nil {
			host = strings.Trim(node, "[]")
			port = "8087"
		}
		s.riak.Nodes = append(s.riak.Nodes, net.JoinHostPort(host, port))
		s.riak.HTTP = cmp.Or(s.riak.HTTP, "http://"+net.JoinHostPort(host, "8098"))
	}

	s.riak.Readers = 4 * concurrency
	return s.riak
}

// importStore copies the data of another store into the cluster and prints a report.
func importStore(ctx context.Context, a *cli.App, o importOptions, s *storeFlags, args []string) (err error) {
	c, batch, err := a.DialBulk(o.consistency)
	if err != nil {
		return err
	}
	defer c.Close()

	notes := bufio.NewWriter(io.Discard)
	if s.report != "" {
		f, openErr := safefile.Create(s.report, 0o600)
		if openErr != nil {
			return cli.Usagef("--report: %w", openErr)
		}
		if f.ReplacesData() { // a typo must not overwrite the dump
			existsErr := cli.Usagef("--report: %s already exists: remove it, or choose another file", s.report)
			return errors.Join(existsErr, f.Discard())
		}

		notes.Reset(f)
		defer func() { err = errors.Join(err, notes.Flush(), f.Commit()) }()
	}

	opts := importer.Options{
		Client:      c,
		Batch:       batch,
		Concurrency: o.concurrency,
		Rename:      s.rename,
		DryRun:      o.dryRun,
		KeepValues:  !o.overwrite,
	}

	ctx = cli.CancelOnSignal(ctx, func() {})
	from := s.source(args, o.concurrency)

	var history importHistory
	if o.dryRun {
		limits := config.Config{MaxValueBytes: maxValueBytes(ctx, a)}
		opts.MaxValueBytes = int(limits.MaxValueBytes)
		opts.MaxObjectBytes = limits.MaxObjectBytes()
	} else {
		if history, err = s.openHistory(ctx, a, c, args); err != nil {
			return err
		}

		o.statePath = cmp.Or(o.statePath, history.statePath())
		if err := beginStoreImport(ctx, a, from, opts, history, o.statePath, args[0]); err != nil {
			return err
		}
	}

	report, err := copyStore(ctx, a, from, opts, notes)
	if err == nil && !o.dryRun {
		var buckets []string
		for _, b := range report.Buckets {
			buckets = append(buckets, b.Name)
		}
		err = history.finish(ctx, c, o.statePath, buckets...)
	}

	doc := storeImportDoc{Report: report, DryRun: o.dryRun, Complete: err == nil}
	if err == nil && o.dryRun && !o.overwrite {
		err = s.predictRefusal(ctx, a, c, o.statePath, args, report.Buckets)
	}
	if err == nil &&
		slices.ContainsFunc(report.Notes, func(n *importer.NoteCount) bool { return n.Outcome == source.LeftOut }) {
		err = cli.ErrPartialImport
	}
	return errors.Join(err, printStoreImport(a, doc))
}

// predictRefusal returns an error if a dry run has found keys to write, and a real run would need
// --overwrite.
func (s *storeFlags) predictRefusal(
	ctx context.Context, a *cli.App, c *client.Client, statePath string, args []string, found []*importer.BucketReport,
) error {
	var written, equal int64
	for _, b := range found {
		written, equal = written+b.Written, equal+b.Equal
	}
	if written == 0 {
		return nil
	}

	h, err := s.openHistory(ctx, a, c, args)
	if err != nil {
		return err
	}
	return h.predictRefusal(ctx, c, cmp.Or(statePath, h.statePath()), args[0], equal)
}

// openHistory returns the history of the import that s and args describe.
func (s *storeFlags) openHistory(
	ctx context.Context, a *cli.App, c *client.Client, args []string,
) (importHistory, error) {
	if _, err := admin.New(c).Session(ctx); err != nil { // The response has the cluster's ID.
		return importHistory{}, err
	}

	digest := xxhash.New()
	if s.from != "riak" {
		// The source explains a dump that cannot be read.
		for _, path := range []string{args[1], filepath.Join(args[1], "manifest-files.json")} {
			if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
				if err := copyFile(digest, path); err != nil {
					return importHistory{}, err
				}
			}
		}
	}

	return openImportHistory(a, c.ClusterID(), s.from, args[0], s.rename, s.riak.Buckets, digest.Sum64()), nil
}

func copyFile(w io.Writer, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // the file is read-only

	_, err = io.Copy(w, f)
	return err
}

// beginStoreImport records that an import has begun. Unless the import may overwrite values or is
// being resumed, it first checks that the import cannot undo what applications have done.
func beginStoreImport(
	ctx context.Context, a *cli.App, from source.Source, o importer.Options, h importHistory, statePath, name string,
) error {
	state, isResumed, err := loadImportState(statePath, o.Client.ClusterID(), name)
	if err != nil {
		return err
	}
	if !o.KeepValues {
		return state.save(statePath)
	}
	if err := h.checkNotFinished(ctx, o.Client); err != nil || isResumed {
		return err
	}

	o.DryRun = true
	o.MaxValueBytes, o.MaxObjectBytes = math.MaxInt, math.MaxInt
	report, err := copyStore(ctx, a, from, o, io.Discard)
	if err != nil {
		return explainFailedCheck(err)
	}

	var differing, equal int64
	for _, b := range report.Buckets {
		equal += b.Equal
	}
	for _, n := range report.Notes {
		if n.Reason == importer.KeptReason {
			differing = n.Count
		}
	}

	if err := checkKeysAreNew(differing, equal); err != nil {
		return err
	}
	return state.save(statePath)
}

// copyStore calls [importer.Copy] with a progress bar, and writes the notes of the records.
func copyStore(
	ctx context.Context, a *cli.App, from source.Source, opts importer.Options, notes io.Writer,
) (importer.Report, error) {
	bar := a.NewProgressBar()
	defer bar.Clear()

	start := time.Now()
	lastDrawn := time.Now()
	keys := 0
	bar.Draw("scanning the source")

	opts.Done = func(r source.Record) error {
		keys++
		if time.Since(lastDrawn) >= importDrawInterval {
			lastDrawn = time.Now()
			bar.Draw(fmt.Sprintf("%s%s, reading %s", words.Count(keys, "key"),
				cli.FormatRate(int64(keys), "key", 0, time.Since(start)), cli.Printable(r.Bucket.Origin)))
		}
		return writeNotes(notes, r)
	}

	return importer.Copy(ctx, from, opts)
}

// maxValueBytes fetches a node's max_value_bytes setting, which requires the operate permission. If
// that fails, it returns the default.
func maxValueBytes(ctx context.Context, a *cli.App) int64 {
	node, err := cli.CallAdminWith(ctx, a, (*admin.Client).Node, a.Endpoints()[0])
	if err == nil {
		if size, ok := config.ParseSize(node.Setting("max_value_bytes")); ok {
			return size
		}
	}

	a.Note("could not read the node's max_value_bytes; assuming the default of 1 MiB")
	return 1 << 20
}

// noteDoc is one line of the --report file.
type noteDoc struct {
	Origin    string  `json:"origin"`
	Bucket    string  `json:"bucket"`
	Key       *string `json:"key,omitempty"`
	KeyBase64 *string `json:"key_base64,omitempty"`
	source.Note
}

func writeNotes(w io.Writer, r source.Record) error {
	for _, note := range r.Notes {
		doc := noteDoc{Origin: r.Bucket.Origin, Bucket: r.Bucket.Name, Note: note}
		doc.Key, doc.KeyBase64 = encodeField([]byte(r.Key))
		if err := json.NewEncoder(w).Encode(doc); err != nil {
			return err
		}
	}
	return nil
}

// storeImportDoc is the JSON output of an import from another store.
type storeImportDoc struct {
	importer.Report
	DryRun   bool `json:"dry_run"`
	Complete bool `json:"complete"`
}

func printStoreImport(a *cli.App, d storeImportDoc) error {
	if !d.Complete && len(d.Buckets) == 0 {
		return a.PrintJSONOrLines(d, nil)
	}

	t := cli.NewTable("FROM", "BUCKET", "CONFLICTS",
		map[bool]string{false: "WRITTEN", true: "TO WRITE"}[d.DryRun], "ALREADY EQUAL")
	for _, b := range d.Buckets {
		t.Add(cli.Plain, b.Origin, b.Name, b.Mode, fmt.Sprint(b.Written), fmt.Sprint(b.Equal))
	}

	l := t.Lines()
	for _, b := range d.Buckets {
		if b.TTLAttribute != "" {
			l.Add(cli.Plain, "table %s: time to live is on the attribute %s", b.Name, b.TTLAttribute)
		} else if b.IsTable {
			l.Add(cli.Plain, "table %s: time to live is disabled", b.Name)
		}
	}

	for _, ix := range d.Indexes {
		state := "declared"
		if ix.Existed {
			state = "already declared"
		} else if d.DryRun {
			state = "to be declared"
		}
		l.Add(cli.Plain, "index %s on %s: %s", ix.Name, cli.FormatFields(ix.Fields), state)
	}

	for _, n := range d.Notes {
		s := cli.Plain
		if n.Outcome == source.LeftOut {
			s = cli.Amber
		}

		l.Add(s, "%d %s: %s", n.Count, n.Outcome, n.Reason)
		for _, example := range n.Examples {
			l.Add(cli.Plain, "    %s", example)
		}

		if more := n.Count - int64(len(n.Examples)); more > 0 {
			l.Add(cli.Plain, "    and %d more; use --report to list them", more)
		}
	}

	if d.DryRun {
		l.Add(cli.Plain, "this was a dry run: nothing was written")
	} else if !d.Complete {
		l.Add(cli.Amber, "the import is incomplete; run it again to resume it")
	}

	return a.PrintJSONOrLines(d, l)
}
