package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
	"starling/store/datatype"
)

// newBucketCommand is about what buckets differ in.
func newBucketCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "bucket",
		Short: "List, declare, show and drop buckets",
	}
	cmd.AddCommand(newBucketListCommand(a), newBucketCreateCommand(a), newBucketShowCommand(a), newBucketDropCommand(a))
	return cmd
}

var countModes = []string{"estimate", "exact", "none"}

func newBucketListCommand(a *app) *cobra.Command {
	var count string
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List the buckets, with their keys and bytes",
		Long: `List every bucket that holds keys, was declared, or was dropped and is not forgotten
yet. SIZE is that of the keys and values, counted once and before compression.

Large buckets are estimated from a sample, and marked with ~. --count exact reads
all their values instead. --count none works while nodes are down, but knows only
the buckets that were declared or dropped. Counting a bucket needs the right to
list all its keys.`,
		Example: `  starling bucket ls
  starling bucket ls --count exact -o json | jq '.buckets[] | {name, usage}'`,
		Args: exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.listBuckets(cmd.Context(), count) },
	}
	cmd.Flags().StringVar(&count, "count", "estimate", "`how` to count: "+strings.Join(countModes, ", "))
	complete(cmd, "count", countModes...)
	return cmd
}

func newBucketShowCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "show BUCKET",
		Short: "Show the properties of a bucket",
		Long: `Show the properties of a bucket. Every bucket has some: one that nobody declared
has the defaults.`,
		Example: `  starling bucket show sessions`,
		Args:    exactly("BUCKET"),
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := a.bucket(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			return a.printBucket(b)
		},
	}
	cmd.ValidArgsFunction = a.completeBucket
	return cmd
}

var conflictModes = datatype.ModeNames()

func newBucketCreateCommand(a *app) *cobra.Command {
	var p client.BucketProperties
	var level string
	var sloppy bool
	cmd := &cobra.Command{
		Use:   "create BUCKET",
		Short: "Declare a bucket, or give it other properties",
		Long: `Declare a bucket, or give a declared one other properties: what is not given is
the default, whatever it was before. Buckets need not be declared to be used.

--conflicts says what becomes of concurrent writes of one key: siblings keeps all
values until one replaces them, lww shows the newest, and max, min (numbers),
union (JSON arrays), json-merge (JSON objects) and counter (increments) merge
them; redis is for the keys of Redis clients. With linearizable, which only an
empty bucket can get, the owners of a key agree on every read and write: that is
for conditional writes and locks. The mode of a declared bucket can only change
between siblings and lww: for another, drop the bucket first (exit code 5).

The first bucket with redis or linearizable rules out, for good, a downgrade to a
release without that mode: see "starling cluster features".`,
		Example: `  starling bucket create sessions --conflicts lww --ttl 24h
  starling bucket create carts --conflicts union --consistency quorum`,
		Args: exactly("BUCKET"),
	}
	f := cmd.Flags()
	f.StringVar(&p.Conflicts, "conflicts", "", "`mode` of concurrent writes: "+strings.Join(conflictModes, ", ")+" (default siblings)")
	f.StringVar(&level, "consistency", "", "consistency `level` of requests that name none: "+strings.Join(levels[:len(levels)-1], ", ")+" (default quorum)")
	f.IntVar(&p.R, "r", 0, "replicas that must answer such a read; wins over --consistency")
	f.IntVar(&p.W, "w", 0, "replicas that must acknowledge such a write; wins over --consistency")
	f.BoolVar(&sloppy, "sloppy", false, "let fallbacks stand in for owners that are down; --sloppy=false forbids it (default true, but false for redis and linearizable)")
	f.DurationVar(&p.TTL, "ttl", 0, "how long values are kept that are put without a TTL (default for ever)")
	f.IntVar(&p.MaxSiblings, "max-siblings", 0, "most siblings that a put may bring a key to (default the nodes')")
	f.Int64Var(&p.MaxValueBytes, "max-value-bytes", 0, "most bytes of a value (default the nodes')")
	complete(cmd, "conflicts", conflictModes...)
	complete(cmd, "consistency", levels[:len(levels)-1]...)
	cmd.ValidArgsFunction = a.completeBucket
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if level != "" {
			if err := checkLevel(level, false); err != nil {
				return err
			}
		}
		for name, bad := range map[string]bool{
			"r": p.R < 1, "w": p.W < 1, "ttl": p.TTL <= 0, "max-siblings": p.MaxSiblings < 1, "max-value-bytes": p.MaxValueBytes < 1,
		} {
			if bad && cmd.Flags().Changed(name) {
				return usagef("--%s %s: it must be positive; leave it out for the default", name, cmd.Flag(name).Value)
			}
		}
		p.Consistency = client.Level(level)
		if cmd.Flags().Changed("sloppy") {
			p.Sloppy = &sloppy
		}
		b, err := ask(cmd.Context(), a, func(c *client.Client, ctx context.Context) (*client.Bucket, error) {
			return c.CreateBucket(ctx, args[0], p)
		})
		if err != nil {
			return err
		}
		return a.printBucket(b)
	}
	return cmd
}

func newBucketDropCommand(a *app) *cobra.Command {
	var yes, dryRun bool
	cmd := &cobra.Command{
		Use:   "drop BUCKET",
		Short: "Drop a bucket with all that is in it",
		Long: `Permanently delete all keys and the properties of a bucket. The name can be used
again at once, for an empty bucket. Disk space is freed in the background.

A majority of the owners of every partition must be reachable. The command lists the
members that are down. They learn of the drop when they return, and their old keys
do not reappear.`,
		Example: `  starling bucket drop sessions --dry-run
  starling bucket drop sessions --yes`,
		Args: exactly("BUCKET"),
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do it without asking; needed where there is no terminal")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show the bucket and change nothing")
	cmd.ValidArgsFunction = a.completeBucket
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx, name := cmd.Context(), args[0]
		question := "all keys in the bucket " + name + " will be deleted permanently"
		if dryRun {
			b, err := a.bucket(ctx, name)
			if err != nil {
				return err
			}
			return a.printBucket(b)
		}
		if !yes {
			if !isTerminal(a.in) || !isTerminal(a.err) {
				return usagef("--yes is missing: %s (--dry-run shows the bucket)", question)
			}
			if err := askYes(a.in, a.err, question); err != nil {
				return err
			}
		}
		done, err := ask(ctx, a, func(c *client.Client, ctx context.Context) (*dropped, error) {
			pending, err := c.DropBucket(ctx, name)
			return &dropped{Bucket: name, Pending: append([]string{}, pending...)}, err
		})
		if err != nil {
			return err
		}
		return a.printDropped(done)
	}
	return cmd
}

// dropped is the JSON of a bucket that was dropped.
type dropped struct {
	Bucket string `json:"bucket"`
	// Pending are the members that have not confirmed.
	Pending []string `json:"pending"`
}

func (a *app) printDropped(d *dropped) error {
	if a.output == outputJSON {
		return a.printJSON(d)
	}
	if err := a.printLine(plain, "%s is dropped", d.Bucket); err != nil || len(d.Pending) == 0 {
		return err
	}
	return a.printLine(amber, "%s will learn of the change after reconnecting", strings.Join(d.Pending, ", "))
}

func (a *app) bucket(ctx context.Context, name string) (*client.Bucket, error) {
	return ask(ctx, a, func(c *client.Client, ctx context.Context) (*client.Bucket, error) { return c.ShowBucket(ctx, name) })
}

func (a *app) countBuckets(ctx context.Context, count string) ([]client.Bucket, error) {
	switch {
	case !slices.Contains(countModes, count):
		return nil, usagef("--count %s: %s are allowed", count, strings.Join(countModes, ", "))
	case count == "none":
		return ask(ctx, a, (*client.Client).Buckets)
	}
	a.timeout = cmp.Or(a.timeout, time.Minute) // the nodes' default max_timeout
	list, err := ask(ctx, a, func(c *client.Client, ctx context.Context) ([]client.Bucket, error) {
		return c.CountBuckets(ctx, count == "exact")
	})
	if exitCode(err) == exitFailed {
		err = fmt.Errorf("%w\nWith --count none, one node is enough to list the declared buckets", err)
	}
	return list, err
}

func (a *app) listBuckets(ctx context.Context, count string) error {
	list, err := a.countBuckets(ctx, count)
	if err != nil {
		return err
	}
	if a.output == outputJSON {
		docs := make([]bucketDoc, len(list))
		for i := range list {
			docs[i] = newBucketDoc(&list[i])
		}
		return a.printJSON(map[string]any{"buckets": docs})
	}
	return a.printBuckets(list...)
}

// bucketDoc is the JSON of a bucket: what is the default is left out.
type bucketDoc struct {
	Name        string              `json:"name"`
	Declared    bool                `json:"declared"`
	Incarnation uint64              `json:"incarnation"`
	Properties  propertiesDoc       `json:"properties"`
	Pending     []string            `json:"pending,omitempty"`
	Usage       *client.BucketUsage `json:"usage,omitempty"`
}

type propertiesDoc struct {
	Conflicts     string       `json:"conflicts,omitempty"`
	Consistency   client.Level `json:"consistency,omitempty"`
	R             int          `json:"r,omitempty"`
	W             int          `json:"w,omitempty"`
	Sloppy        *bool        `json:"sloppy,omitempty"`
	TTL           string       `json:"ttl,omitempty"`
	MaxSiblings   int          `json:"max_siblings,omitempty"`
	MaxValueBytes int64        `json:"max_value_bytes,omitempty"`
}

func newBucketDoc(b *client.Bucket) bucketDoc {
	p := &b.Properties
	d := bucketDoc{Name: b.Name, Declared: b.Declared, Incarnation: b.Incarnation, Pending: b.Pending, Usage: b.Usage, Properties: propertiesDoc{
		Conflicts: p.Conflicts, Consistency: p.Consistency, R: p.R, W: p.W, Sloppy: p.Sloppy, MaxSiblings: p.MaxSiblings, MaxValueBytes: p.MaxValueBytes}}
	if p.TTL != 0 {
		d.Properties.TTL = p.TTL.String()
	}
	return d
}

func (a *app) printBucket(b *client.Bucket) error {
	if a.output == outputJSON {
		return a.printJSON(newBucketDoc(b))
	}
	if err := a.printBuckets(*b); err != nil || len(b.Pending) == 0 {
		return err
	}
	return a.printLine(amber, "%s will learn of the change after reconnecting", strings.Join(b.Pending, ", "))
}

func (a *app) printBuckets(list ...client.Bucket) error {
	head := []string{"BUCKET", "DECLARED", "DROPPED", "CONFLICTS", "CONSISTENCY", "TTL", "MAX SIBLINGS", "MAX VALUE"}
	counted := slices.ContainsFunc(list, func(b client.Bucket) bool { return b.Usage != nil })
	if counted {
		head = slices.Insert(head, 1, "KEYS", "SIZE")
	}
	t := newTable(head...)
	for _, b := range list {
		p, is := b.Properties, map[bool]string{true: "yes", false: "no"}
		row := []string{b.Name, is[b.Declared], is[b.Incarnation > 0 && b.Properties.Conflicts != "linearizable"], p.Conflicts, consistencyText(p), ttlText(p.TTL),
			orDefault(int64(p.MaxSiblings), func(n int64) string { return strconv.FormatInt(n, 10) }), orDefault(p.MaxValueBytes, words.Bytes)}
		if counted {
			row = slices.Insert(row, 1, usageCells(b.Usage)...)
		}
		t.add(plain, row...)
	}
	return a.printTable(t)
}

func usageCells(u *client.BucketUsage) []string {
	if u == nil {
		return []string{"-", "-"}
	}
	about := ""
	if u.Estimated {
		about = "~"
	}
	return []string{about + strconv.FormatInt(u.Keys, 10), about + words.Bytes(u.Bytes)}
}

// consistencyText is the level, the numbers that override it, and whether
// fallbacks are forbidden.
func consistencyText(p client.BucketProperties) string {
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

func ttlText(d time.Duration) string {
	if d == 0 {
		return "-"
	}
	return client.DurationText(d)
}

func orDefault(n int64, text func(int64) string) string {
	if n == 0 {
		return "-"
	}
	return text(n)
}

// completeBucket offers the buckets' names for the first argument.
func (a *app) completeBucket(cmd *cobra.Command, args []string, _ string) (names []string, _ cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	list, err := ask(cmd.Context(), a, (*client.Client).Buckets)
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	for _, b := range list {
		names = append(names, b.Name)
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}
