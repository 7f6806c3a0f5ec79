package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/config"
	"starling/internal/words"
	"starling/tools/importer"
	"starling/tools/importer/source"
)

var importFormats = []string{"ndjson", "redis", "etcd", "consul", "dynamodb", "riak"}

// formatFlags are the flags of import that only some formats take.
var formatFlags = []struct{ flags, formats []string }{
	{[]string{"state", "r", "pr", "sloppy"}, []string{"ndjson"}},
	{[]string{"report", "rename"}, importFormats[1:]},
	{[]string{"skip-leased"}, []string{"etcd", "consul"}},
	{[]string{"key", "ttl-attribute"}, []string{"dynamodb"}},
	{[]string{"riak-bucket", "riak-http"}, []string{"riak"}},
}

// storeFlags are those of an import from another store.
type storeFlags struct {
	from, report string
	rename       map[string]string
	skipLeased   bool
	dynamoDB     source.DynamoDB
	riak         source.Riak
}

func (s *storeFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&s.from, "from", "ndjson", "`format`: "+strings.Join(importFormats, ", "))
	f.StringVar(&s.report, "report", "", "new `file` for a line of JSON about each key that was left out, changed, skipped or replaced")
	f.StringToStringVar(&s.rename, "rename", nil, "give a bucket another name than it would get: `OLD=NEW`")
	f.BoolVar(&s.skipLeased, "skip-leased", false, "etcd, consul: skip keys that have a lease or are locked")
	f.StringSliceVar(&s.dynamoDB.Key, "key", nil, "dynamodb: the attributes of the table's key, `PARTITION[,SORT]`")
	f.StringVar(&s.dynamoDB.TTLAttribute, "ttl-attribute", "", "dynamodb: `name` of the attribute that says when an item expires")
	f.StringArrayVar(&s.riak.Buckets, "riak-bucket", nil, "riak: what to read, `TYPE[/BUCKET]`; may be repeated")
	f.StringVar(&s.riak.HTTP, "riak-http", "", "riak: `URL` of a node's HTTP interface (default port 8098 of the first node)")
	complete(cmd, "from", importFormats...)
}

// check checks the flags and arguments against the format.
func (s *storeFlags) check(cmd *cobra.Command, args []string) error {
	if !slices.Contains(importFormats, s.from) {
		return usagef("--from %s: %s are allowed", s.from, strings.Join(importFormats, ", "))
	}
	for _, only := range formatFlags {
		if err := refuseFlags(cmd, "--from "+strings.Join(only.formats, ", "), only.flags...); err != nil && !slices.Contains(only.formats, s.from) {
			return err
		}
	}
	switch {
	case s.from == "riak" && len(s.riak.Buckets) == 0:
		return usagef("--riak-bucket is missing: Riak does not tell clients its bucket types, so name each one that riak admin bucket-type list shows, default included")
	case s.from == "riak":
		return exactly("NODE[,NODE...]")(cmd, args)
	case s.from == "dynamodb" && len(s.dynamoDB.Key) != 1 && len(s.dynamoDB.Key) != 2:
		return usagef("--key must name the table's partition key, and its sort key if it has one: --key id,created")
	case s.from == "ndjson" && len(args) != 2:
		return exactly("BUCKET")(cmd, args)
	}
	return exactly("BUCKET", "FILE")(cmd, args)
}

func (s *storeFlags) source(args []string, concurrency int) source.Source {
	switch s.from {
	case "redis":
		return source.Redis{Bucket: args[0], Path: args[1]}
	case "etcd":
		return source.Etcd{Bucket: args[0], Path: args[1], SkipLeased: s.skipLeased}
	case "consul":
		return source.Consul{Bucket: args[0], Path: args[1], SkipLeased: s.skipLeased}
	case "dynamodb":
		s.dynamoDB.Bucket, s.dynamoDB.Path = args[0], args[1]
		return s.dynamoDB
	}
	for node := range strings.SplitSeq(args[0], ",") {
		host, port, err := net.SplitHostPort(node)
		if err != nil {
			host, port = strings.Trim(node, "[]"), "8087"
		}
		s.riak.Nodes = append(s.riak.Nodes, net.JoinHostPort(host, port))
		s.riak.HTTP = cmp.Or(s.riak.HTTP, "http://"+net.JoinHostPort(host, "8098"))
	}
	s.riak.Readers = 4 * concurrency
	return s.riak
}

// importStore imports from another store.
func (a *app) importStore(ctx context.Context, o importOptions, s *storeFlags, from source.Source) (err error) {
	c, batch, err := a.dialBulk(o.consistency)
	if err != nil {
		return err
	}
	defer c.Close()
	notes := bufio.NewWriter(io.Discard)
	if s.report != "" {
		f, openErr := os.OpenFile(s.report, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600) // a slip must not overwrite the dump
		if openErr != nil {
			return usagef("--report: %w", openErr)
		}
		notes.Reset(f)
		defer func() { err = errors.Join(err, notes.Flush(), f.Close()) }()
	}
	opts := importer.Options{Client: c, Batch: batch, Concurrency: o.concurrency, Rename: s.rename, DryRun: o.dryRun}
	if o.dryRun {
		limits := config.Config{MaxValueBytes: a.maxValueBytes(ctx)}
		opts.MaxValueBytes, opts.MaxObjectBytes = int(limits.MaxValueBytes), limits.MaxObjectBytes()
	}
	bar, start, shown, keys := a.newBar(), time.Now(), time.Now(), 0
	bar.draw("looking through the source")
	opts.Done = func(r source.Record) error {
		if keys++; time.Since(shown) >= importShow {
			shown = time.Now()
			bar.draw(fmt.Sprintf("%s, %.0f/s, in %s", words.Count(keys, "key"), float64(keys)/time.Since(start).Seconds(), printable(r.Bucket.Origin)))
		}
		return writeNotes(notes, r)
	}
	report, err := importer.Copy(endAtSignal(ctx, func() {}), from, opts)
	bar.clear()
	doc := copiedDoc{Report: report, DryRun: o.dryRun, Complete: err == nil}
	if err == nil && slices.ContainsFunc(report.Notes, func(n *importer.NoteCount) bool { return n.Outcome == source.LeftOut }) {
		err = errLeftOut
	}
	return errors.Join(err, a.printCopied(doc))
}

// maxValueBytes asks a node for that setting, which takes the right to operate.
func (a *app) maxValueBytes(ctx context.Context) int64 {
	node, err := ask(ctx, a, func(c *client.Client, ctx context.Context) (*client.Node, error) {
		return c.Node(ctx, a.endpoints()[0])
	})
	if err == nil {
		if size, ok := config.ParseSize(node.Setting("max_value_bytes")); ok {
			return size
		}
	}
	a.note("the node does not tell its max_value_bytes; assuming the default of 1 MiB")
	return 1 << 20
}

// noteDoc is a line of --report.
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
		doc.Key, doc.KeyBase64 = eitherText([]byte(r.Key))
		if err := json.NewEncoder(w).Encode(doc); err != nil {
			return err
		}
	}
	return nil
}

// copiedDoc is what became of an import from another store.
type copiedDoc struct {
	importer.Report
	DryRun   bool `json:"dry_run"`
	Complete bool `json:"complete"`
}

func (a *app) printCopied(d copiedDoc) error {
	switch {
	case a.output == outputJSON:
		return a.printJSON(d)
	case !d.Complete && len(d.Buckets) == 0:
		return nil
	}
	t := newTable("FROM", "BUCKET", "CONFLICTS", map[bool]string{false: "WRITTEN", true: "TO WRITE"}[d.DryRun], "ALREADY EQUAL")
	for _, b := range d.Buckets {
		t.add(plain, b.Origin, b.Name, b.Mode, fmt.Sprint(b.Written), fmt.Sprint(b.Equal))
	}
	var l lines
	for _, n := range d.Notes {
		s := plain
		if n.Outcome == source.LeftOut {
			s = amber
		}
		l.add(s, "%d %s: %s", n.Count, n.Outcome, n.Reason)
		for _, example := range n.Examples {
			l.add(plain, "    %s", example)
		}
		if more := n.Count - int64(len(n.Examples)); more > 0 {
			l.add(plain, "    and %d more, which --report names", more)
		}
	}
	if d.DryRun {
		l.add(plain, "this was a dry run: nothing was written")
	} else if !d.Complete {
		l.add(amber, "stopped before the end; running it again doubles nothing")
	}
	return errors.Join(a.printTable(t), a.printLines(l))
}
