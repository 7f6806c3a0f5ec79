package datacmd

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/words"
)

// newBucketCommand returns the "bucket" command group, which manages buckets and their properties.
func newBucketCommand(a *cli.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "bucket",
		Short: "List, create, update, show and drop buckets",
	}
	cmd.AddCommand(newBucketListCommand(a), newBucketCreateCommand(a), newBucketUpdateCommand(a),
		newBucketShowCommand(a), newBucketDropCommand(a))
	return cmd
}

var countModes = []string{"estimate", "exact", "none"}

func newBucketListCommand(a *cli.App) *cobra.Command {
	var count string
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List buckets with their key counts and sizes",
		Long: `List every bucket that stores data, has been declared, or was dropped and is still
tracked by the cluster.

KEYS and LIVE count the keys and values that reads return. SIZE is what the bucket
stores: it also includes losing and expired values, tombstones, metadata, indexes,
histories, the idempotency records of edits, and the journal of the change feed.
All figures are for one replica, before compression.

QUOTA is how much of its max_bytes a bucket's live keys, values and index entries use.
It needs no count. For an undeclared bucket, it describes all undeclared buckets
together, and is marked as shared.

Figures for large buckets are estimated from a sample and marked with ~. Use
--count exact to read all values instead. --count none works even while nodes are
down, but lists only declared and dropped buckets. Counting a bucket requires
permission to list all its keys.

With --count exact, an admin also sees the largest partition keys of each bucket that
has a partition delimiter: the ten with the most bytes, and the ten with the most keys.`,
		Example: `  starling bucket ls
  starling bucket ls --count exact -o json | jq '.buckets[] | {name, usage}'`,
		Args: cli.ExactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return listBuckets(cmd.Context(), a, count) },
	}

	addCountFlag(cmd, &count, "estimate")
	return cmd
}

func addCountFlag(cmd *cobra.Command, count *string, defaultMode string) {
	cmd.Flags().StringVar(count, "count", defaultMode, "`method` for counting keys: "+strings.Join(countModes, ", "))
	cli.CompleteFlag(cmd, "count", countModes...)
}

// prepareCount validates the value of --count, and allows a count the time that it needs.
func prepareCount(a *cli.App, count string) error {
	if !slices.Contains(countModes, count) {
		return cli.Usagef("invalid --count %s: must be one of %s", count, strings.Join(countModes, ", "))
	}

	if count != "none" {
		a.Timeout = cmp.Or(a.Timeout, time.Minute) // the nodes' default max_timeout
	}
	return nil
}

func newBucketShowCommand(a *cli.App) *cobra.Command {
	var count string
	cmd := &cobra.Command{
		Use:   "show BUCKET",
		Short: "Show the properties of a bucket",
		Long: `Show the properties of a bucket. A bucket that has not been declared has the
default properties.

--count adds the figures that "starling bucket ls" shows, but reads only this bucket.
With --count exact, an admin also sees its largest partition keys.

An index is ready once enough members have built it for a query at quorum. ON DISK is
its compressed size on all members together, without the most recent writes. The state
of the indexes requires permission to list the whole bucket.`,
		Example: `  starling bucket show sessions
  starling bucket show orders --count exact`,
		Args: cli.ExactArgs("BUCKET"),
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := countBucket(cmd.Context(), a, args[0], count)
			if err != nil {
				return err
			}
			if len(indexesOf(b.Properties)) > 0 {
				return showIndexedBucket(cmd.Context(), a, b)
			}
			return printBucket(a, b)
		},
	}

	addCountFlag(cmd, &count, "none")
	cmd.ValidArgsFunction = a.CompleteBucket
	return cmd
}

func countBucket(ctx context.Context, a *cli.App, name, count string) (*client.Bucket, error) {
	if err := prepareCount(a, count); err != nil {
		return nil, err
	}
	if count == "none" {
		return a.FetchBucket(ctx, name)
	}

	return cli.CallAdmin(ctx, a, func(c *admin.Client, ctx context.Context) (*client.Bucket, error) {
		return c.CountBucket(ctx, name, count == "exact")
	})
}

// isLinked reports whether a bucket has a link. It reports false if the links cannot be listed.
func isLinked(ctx context.Context, a *cli.App, bucket string) bool {
	links, err := cli.CallAdmin(ctx, a, (*admin.Client).Links)
	return err == nil && slices.ContainsFunc(links, func(l admin.Link) bool { return l.Bucket == bucket })
}

func newBucketDropCommand(a *cli.App) *cobra.Command {
	var yes, dryRun bool
	cmd := &cobra.Command{
		Use:   "drop BUCKET",
		Short: "Delete a bucket and all its keys",
		Long: `Permanently delete all keys and the properties of a bucket. Disk space is freed
in the background.

A bucket that was declared then refuses writes until "starling bucket create" or
"starling restore", so that a running application cannot recreate it with the wrong
properties. That lasts for at least a week, unless the cluster reaches its limit of
buckets. The name of an undeclared bucket can be reused immediately.

A majority of the owners of every partition must be reachable. The command lists
any members that are down. They apply the drop when they return, so their old keys
do not reappear.

A drop ends the bucket's link. The other site keeps its keys, but never receives
the writes that have not crossed the link yet.`,
		Example: `  starling bucket drop sessions --dry-run
  starling bucket drop sessions --yes`,
		Args: cli.ExactArgs("BUCKET"),
	}

	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation; required without a terminal")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show the bucket without dropping it")
	cmd.ValidArgsFunction = a.CompleteBucket

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx := cmd.Context()
		name := args[0]
		effect := dropEffect(ctx, a, name)

		if dryRun {
			b, err := a.FetchBucket(ctx, name)
			if err != nil {
				return err
			}
			a.Note("Without --dry-run, %s.", effect)
			return printBucket(a, b)
		}

		if err := a.Confirm(yes, effect, "show the bucket"); err != nil {
			return err
		}

		pending, err := cli.CallAdminWith(ctx, a, (*admin.Client).DropBucket, name)
		if err != nil {
			return err
		}

		var l cli.Lines
		l.Add(cli.Plain, "dropped bucket %s", name)
		doc := droppedDoc{Bucket: name, Pending: append([]string{}, pending...)}
		return a.PrintJSONOrLines(doc, append(l, pendingLines(pending)...))
	}

	return cmd
}

// droppedDoc is the JSON output of "bucket drop".
type droppedDoc struct {
	Bucket string `json:"bucket"`
	// Pending lists the members that have not yet confirmed the drop.
	Pending []string `json:"pending"`
}

// pendingLines names the members that have not confirmed a change to a bucket, if there are any.
func pendingLines(pending []string) (l cli.Lines) {
	if len(pending) > 0 {
		l.Add(cli.Amber, "%s will apply the change after reconnecting", strings.Join(pending, ", "))
	}
	return l
}

func countBuckets(ctx context.Context, a *cli.App, count string) ([]client.Bucket, error) {
	if err := prepareCount(a, count); err != nil {
		return nil, err
	}
	if count == "none" {
		return cli.CallAdmin(ctx, a, (*admin.Client).Buckets)
	}

	list, err := cli.CallAdminWith(ctx, a, (*admin.Client).CountBuckets, count == "exact")
	if cli.ExitCode(err) == cli.ExitFailed {
		err = cli.WithLine(err, "Use --count none to list the declared buckets, which needs only one node")
	}
	return list, err
}

func listBuckets(ctx context.Context, a *cli.App, count string) error {
	list, err := countBuckets(ctx, a, count)
	if err != nil {
		return err
	}

	if a.Output == cli.OutputJSON {
		docs := make([]bucketDoc, len(list))
		for i := range list {
			docs[i] = newBucketDoc(&list[i])
		}
		return a.PrintJSON(map[string]any{"buckets": docs})
	}

	if len(list) == 0 {
		a.Note("Found no bucket in which you have a permission.")
	}
	return a.PrintLines(bucketLines(list...))
}

// bucketDoc is the JSON form of a bucket. Properties that have their default value are omitted.
type bucketDoc struct {
	Name          string              `json:"name"`
	Declared      bool                `json:"declared"`
	RefusesWrites bool                `json:"refuses_writes,omitempty"`
	Incarnation   uint64              `json:"incarnation"`
	Properties    propertiesDoc       `json:"properties"`
	Pending       []string            `json:"pending,omitempty"`
	Usage         *client.BucketUsage `json:"usage,omitempty"`
	Quota         *client.BucketQuota `json:"quota,omitempty"`
	LinkedSites   []string            `json:"linked_sites,omitempty"`

	// Indexes is set only by "bucket show".
	Indexes []client.IndexStatus `json:"indexes,omitempty"`
}

type propertiesDoc struct {
	Conflicts          string       `json:"conflicts,omitempty"`
	Consistency        client.Level `json:"consistency,omitempty"`
	R                  int          `json:"r,omitempty"`
	W                  int          `json:"w,omitempty"`
	Sloppy             *bool        `json:"sloppy,omitempty"`
	TTL                string       `json:"ttl,omitempty"`
	MaxSiblings        int          `json:"max_siblings,omitempty"`
	MaxValueBytes      int64        `json:"max_value_bytes,omitempty"`
	MaxBytes           int64        `json:"max_bytes,omitempty"`
	Changes            string       `json:"changes,omitempty"`
	Multi              string       `json:"multi,omitempty"`
	PartitionDelimiter string       `json:"partition_delimiter,omitempty"`

	Indexes map[string][]string `json:"indexes,omitempty"`
	Table   json.RawMessage     `json:"table,omitempty"`
}

func newBucketDoc(b *client.Bucket) bucketDoc {
	p := &b.Properties
	d := bucketDoc{
		Name:          b.Name,
		Declared:      b.Declared,
		RefusesWrites: b.RefusesWrites,
		Incarnation:   b.Incarnation,
		Pending:       b.Pending,
		Usage:         b.Usage,
		Quota:         b.Quota,
		LinkedSites:   b.LinkedSites,
		Properties: propertiesDoc{
			Conflicts:          p.Conflicts,
			Consistency:        p.Consistency,
			R:                  p.R,
			W:                  p.W,
			Sloppy:             p.Sloppy,
			MaxSiblings:        p.MaxSiblings,
			MaxValueBytes:      p.MaxValueBytes,
			MaxBytes:           p.MaxBytes,
			Multi:              p.Multi,
			PartitionDelimiter: p.PartitionDelimiter,
			Indexes:            p.Indexes,
			Table:              p.Table,
		},
	}

	if p.TTL != 0 {
		d.Properties.TTL = client.FormatDuration(p.TTL)
	}
	if p.Changes != 0 {
		d.Properties.Changes = client.FormatDuration(p.Changes)
	}
	return d
}

func printBucket(a *cli.App, b *client.Bucket) error {
	return a.PrintJSONOrLines(newBucketDoc(b), append(bucketLines(*b), pendingLines(b.Pending)...))
}

// optionalColumns lists the columns that appear only if some bucket has a value for them.
var optionalColumns = []struct {
	title string
	cell  func(client.Bucket) string // empty if the bucket has no value
}{
	{"QUOTA", formatQuota},
	{"CHANGES", func(b client.Bucket) string { return formatIfSet(b.Properties.Changes, words.DurationLimit) }},
	{"MULTI", func(b client.Bucket) string { return b.Properties.Multi }},
	{"DELIMITER", func(b client.Bucket) string { return formatIfSet(b.Properties.PartitionDelimiter, strconv.Quote) }},
	{"INDEXES", func(b client.Bucket) string { return strings.Join(indexNames(b.Properties), ",") }},
	{"API", func(b client.Bucket) string {
		return formatIfSet(len(b.Properties.Table), func(int) string { return "DynamoDB" })
	}},
}

func bucketLines(list ...client.Bucket) cli.Lines {
	header := []string{"BUCKET", "DECLARED", "DROPPED", "CONFLICTS", "CONSISTENCY", "TTL", "MAX SIBLINGS", "MAX VALUE"}
	counted := slices.ContainsFunc(list, func(b client.Bucket) bool { return b.Usage != nil })
	if counted {
		header = slices.Insert(header, 1, "KEYS", "SIZE", "LIVE")
	}

	var optionalCells []func(client.Bucket) string
	for _, column := range optionalColumns {
		if slices.ContainsFunc(list, func(b client.Bucket) bool { return column.cell(b) != "" }) {
			header, optionalCells = append(header, column.title), append(optionalCells, column.cell)
		}
	}

	t := cli.NewTable(header...)
	for _, b := range list {
		p := b.Properties
		formatBool := map[bool]string{true: "yes", false: "no"}
		row := []string{
			b.Name,
			formatBool[b.Declared],
			formatBool[b.Incarnation > 0 && !b.Declared], // A declaration can also start an incarnation.
			p.Conflicts,
			formatConsistency(p),
			cli.OrDash(formatIfSet(p.TTL, words.DurationLimit)),
			cli.OrDash(formatIfSet(p.MaxSiblings, strconv.Itoa)),
			cli.OrDash(formatIfSet(p.MaxValueBytes, words.Bytes)),
		}

		if counted {
			row = slices.Insert(row, 1, usageCells(b.Usage)...)
		}
		for _, cell := range optionalCells {
			row = append(row, cli.OrDash(cell(b)))
		}
		t.Add(cli.Plain, row...)
	}

	l := t.Lines()
	if largest := largestTable(list); len(largest.Rows) > 1 {
		l.Add(cli.Plain, "")
		l = append(l, largest.Lines()...)
	}
	return l
}

// largestTable lists the largest partition keys of the buckets that have any, by size.
func largestTable(list []client.Bucket) *cli.Table {
	t := cli.NewTable("BUCKET", "KEYS", "SIZE", "LARGEST PARTITION KEYS")
	for _, b := range list {
		if b.Usage == nil || b.Usage.Largest == nil {
			continue
		}

		rows := slices.Concat(b.Usage.Largest.ByBytes, b.Usage.Largest.ByKeys)
		slices.SortStableFunc(rows, func(x, y client.PartitionKeyUsage) int { return cmp.Compare(y.Bytes, x.Bytes) })
		for i, r := range rows {
			if !slices.Contains(rows[:i], r) {
				key := cli.FormatKey(r.Key, r.KeyEncoding)
				t.Add(cli.Plain, b.Name, strconv.FormatInt(r.Keys, 10), words.Bytes(r.Bytes), key)
			}
		}
	}

	return t
}

func usageCells(u *client.BucketUsage) []string {
	if u == nil {
		return []string{"-", "-", "-"}
	}

	prefix := ""
	if u.Estimated {
		prefix = "~"
	}
	return []string{
		prefix + strconv.FormatInt(u.Keys, 10),
		prefix + words.Bytes(u.Bytes),
		prefix + words.Bytes(u.LiveBytes),
	}
}

// formatQuota formats a bucket's quota, with its use if that is known.
func formatQuota(b client.Bucket) string {
	q := b.Quota
	if q == nil {
		return formatIfSet(b.Properties.MaxBytes, words.Bytes)
	}

	notes := fmt.Sprintf("%d%%", int64(100*float64(q.UsedBytes)/float64(q.MaxBytes)))
	if q.Shared {
		notes += ", shared"
	}
	if q.BookkeepingBytes > q.MaxBookkeepingBytes/2 {
		notes += fmt.Sprintf(", bookkeeping at %d%%", 100*q.BookkeepingBytes/max(1, q.MaxBookkeepingBytes))
	}
	if q.Counting {
		notes += ", counting"
	}
	return fmt.Sprintf("%s of %s (%s)", words.Bytes(q.UsedBytes), words.Bytes(q.MaxBytes), notes)
}

// formatConsistency formats a bucket's consistency level, followed by any R and W overrides and by
// "sloppy=false" if fallbacks are disabled.
func formatConsistency(p client.BucketProperties) string {
	text := string(p.Consistency)
	if p.R > 0 {
		text += " r=" + strconv.Itoa(p.R)
	}
	if p.W > 0 {
		text += " w=" + strconv.Itoa(p.W)
	}
	if p.Sloppy != nil && !*p.Sloppy {
		text += " sloppy=false"
	}

	return text
}

// formatIfSet formats a property, or returns "" if it is not set.
func formatIfSet[T comparable](value T, format func(T) string) string {
	var unset T
	if value == unset {
		return ""
	}
	return format(value)
}

// dropEffect describes what dropping a bucket reaches.
func dropEffect(ctx context.Context, a *cli.App, name string) string {
	effect := "all keys in the bucket " + name + " will be deleted permanently from all nodes of this cluster"
	if sites := a.OtherSites(ctx, name); sites != "" {
		effect += "; " + sites + " keeps its keys, but the link ends, and writes that have not crossed it are lost"
	}
	return effect
}
