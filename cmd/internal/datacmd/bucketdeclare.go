package datacmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/config"
	"starling/store/bucket"
	"starling/store/datatype"
)

var conflictModes = datatype.ModeNames()

// propertyFlags lists the flags that set a property of a bucket.
var propertyFlags = []string{
	"conflicts", "consistency", "r", "w", "sloppy", "ttl", "max-siblings", "max-value-bytes", "max-bytes",
	"changes", "multi", "partition-delimiter",
}

func newBucketCreateCommand(a *cli.App) *cobra.Command {
	var o declareOptions
	cmd := &cobra.Command{
		Use:   "create BUCKET",
		Short: "Declare a bucket",
		Long: `Declare a bucket with the given properties. A bucket can be used without being
declared. If it is already declared, it keeps the properties that you omit, as with
"starling bucket update".

--conflicts sets how concurrent writes to the same key are resolved:

  siblings      keep all values until a later write replaces them
  lww           return the newest value (last write wins)
  map           merge edits of the fields, sets and counters of JSON objects
  counter       add up increments
  redis         hold the keys of Redis clients
  linearizable  run consensus among the key's owners for every read and write,
                as conditional writes and locks require; the bucket must be empty

--partition-delimiter stores keys together if they are equal up to its first
occurrence. With /, listing the prefix ada/ reads one partition instead of all.
The bucket must be empty, and every member must be up.

--index declares a secondary index on one to three fields of JSON objects, for
"starling query". Fields are JSON Pointers. If one contains a comma, pass the fields as
a JSON array. A bucket can have 8 indexes, unless its mode is counter or redis.

--max-bytes sets a quota on the size of one replica, before compression. At the quota,
writes that would grow the bucket fail, until data is deleted or expires.

--changes enables the bucket's change feed, which "starling watch BUCKET" follows.
A reader can resume after a pause of up to that time.

--multi batch runs Redis pipelines, MULTI and commands over several keys key by
key. That is faster, but neither atomic nor ordered across keys. Without it, a
bucket with --conflicts redis refuses MULTI over several keys.`,
		Example: `  starling bucket create cache --conflicts lww --ttl 24h
  starling bucket create carts --conflicts map --consistency quorum
  starling bucket create orders --conflicts lww --partition-delimiter /
  starling bucket create articles --conflicts map --index by_author=/author,/created
  starling bucket create products --changes 7d
  starling bucket create uploads --max-bytes 10GiB`,
		Args:              cli.ExactArgs("BUCKET"),
		ValidArgsFunction: a.CompleteBucket,
		RunE:              func(cmd *cobra.Command, args []string) error { return declareBucket(a, cmd, args[0], &o) },
	}

	o.addFlags(cmd)
	return cmd
}

func newBucketUpdateCommand(a *cli.App) *cobra.Command {
	o := declareOptions{isUpdate: true}
	cmd := &cobra.Command{
		Use:   "update BUCKET",
		Short: "Change some properties of a bucket",
		Long: `Change the properties that you name, and keep all others. --reset returns a property
to the default that is shown below. New limits and TTLs apply only to later writes.
The command declares the bucket if it has not been declared yet.

The mode of a declared bucket can change only from siblings to lww, and its partition
delimiter only while it is empty. Any other change to them fails with exit code 5.
Export the keys and import them into another bucket instead.

--index adds an index or changes its fields, and --drop-index removes one. The other
indexes stay. The members build a new or changed index in the background, and its
queries fail until "starling bucket show" reports it as ready.

Resetting changes disables the change feed, and changing the mode or the delimiter
restarts it. Its readers must then start over, so the command asks for confirmation
first. A linked bucket keeps its feed, mode and delimiter. Its other properties change
only at this site, so run the command at both sites.`,
		Example: `  starling bucket update sessions --ttl 48h
  starling bucket update sessions --reset ttl
  starling bucket update users --index by_email=/email --drop-index by_name`,
		Args:              cli.ExactArgs("BUCKET"),
		ValidArgsFunction: a.CompleteBucket,
		RunE:              func(cmd *cobra.Command, args []string) error { return declareBucket(a, cmd, args[0], &o) },
	}

	o.addFlags(cmd)
	cmd.Flags().StringSliceVar(&o.reset, "reset", nil, "`properties` to reset to their defaults, such as ttl,changes")
	cli.CompleteFlag(cmd, "reset", propertyFlags...)
	cmd.Flags().StringSliceVar(&o.droppedIndexes, "drop-index", nil, "`name` of an index to drop; repeatable")
	_ = cmd.RegisterFlagCompletionFunc("drop-index", completeIndex(a)) // It fails only for an unknown flag.
	return cmd
}

// declareOptions holds the flags of "bucket create" and "bucket update".
type declareOptions struct {
	isUpdate    bool
	properties  client.BucketProperties
	level       string
	maxBytes    string
	sloppy, yes bool
	// reset holds the names of flags, until parse converts them to the names in the API.
	reset []string

	indexes, droppedIndexes []string
}

func (o *declareOptions) addFlags(cmd *cobra.Command) {
	f, p := cmd.Flags(), &o.properties
	f.StringVar(&p.Conflicts, "conflicts", "",
		"conflict resolution `mode`: "+strings.Join(conflictModes, ", ")+" (default siblings)")
	f.StringVar(&o.level, "consistency", "",
		"consistency `level` for requests that do not specify one: "+
			strings.Join(cli.AllowedLevels(false), ", ")+" (default quorum)")

	f.IntVar(&p.R, "r", 0, "default number of replicas that must respond to a read; overrides --consistency")
	f.IntVar(&p.W, "w", 0, "default number of replicas that must acknowledge a write; overrides --consistency")
	f.BoolVar(&o.sloppy, "sloppy", false,
		"use fallback nodes when owners are down; disable with --sloppy=false (default true, but false for "+
			"redis and linearizable)")

	cli.DurationVar(f, &p.TTL, "ttl", 0,
		"TTL for values that are written without one, for example 24h or 30d (default: no expiry)")
	f.IntVar(&p.MaxSiblings, "max-siblings", 0,
		"maximum number of siblings that a put may leave on a key (default: the node's setting)")
	f.Int64Var(&p.MaxValueBytes, "max-value-bytes", 0, "maximum size of a value in bytes (default: the node's setting)")
	f.StringVar(&o.maxBytes, "max-bytes", "", "quota for the `size` of the bucket, such as 10GiB (default: no quota)")
	cli.DurationVar(f, &p.Changes, "changes", 0,
		"enable the change feed, and keep its journal for this long, from 1s to 365d (default: no feed)")
	f.StringVar(&p.Multi, "multi", "", "`mode` of Redis commands over several keys: batch (default: atomic)")
	f.StringVar(&p.PartitionDelimiter, "partition-delimiter", "",
		"`text` of 1 to 8 bytes that ends the partition key of each key (default: none)")
	f.StringArrayVar(&o.indexes, "index", nil, "declare a secondary index, `NAME=/FIELD[,/FIELD...]`; repeatable")
	f.BoolVar(&o.yes, "yes", false, "do not prompt before disabling or restarting a change feed")

	cli.CompleteFlag(cmd, "multi", "batch")
	cli.CompleteFlag(cmd, "conflicts", conflictModes...)
	cli.CompleteFlag(cmd, "consistency", cli.AllowedLevels(false)...)
}

// parse validates the flags, and completes o.properties.
func (o *declareOptions) parse(cmd *cobra.Command) (err error) {
	isGiven, p := cmd.Flags().Changed, &o.properties
	if p.Indexes, err = parseIndexChanges(o.indexes, o.droppedIndexes); err != nil {
		return err
	}
	if o.isUpdate && len(o.reset) == 0 && len(p.Indexes) == 0 && !slices.ContainsFunc(propertyFlags, isGiven) {
		return cli.Usagef("no property to change: pass a flag such as --ttl 24h, or --reset ttl")
	}

	if o.level != "" {
		if err := cli.CheckLevel(o.level, false); err != nil {
			return err
		}
	}

	p.Consistency = client.Level(o.level)
	if isGiven("sloppy") {
		p.Sloppy = &o.sloppy
	}

	if o.maxBytes != "" {
		var ok bool
		if p.MaxBytes, ok = config.ParseSize(o.maxBytes); !ok {
			return cli.Usagef("invalid --max-bytes %s: must be a size such as 500MB or 10GiB", o.maxBytes)
		}
	}

	isUnset := map[string]bool{
		"conflicts":           p.Conflicts == "",
		"consistency":         p.Consistency == "",
		"r":                   p.R < 1,
		"w":                   p.W < 1,
		"ttl":                 p.TTL <= 0,
		"max-siblings":        p.MaxSiblings < 1,
		"max-value-bytes":     p.MaxValueBytes < 1,
		"max-bytes":           p.MaxBytes < 1,
		"changes":             p.Changes <= 0,
		"multi":               p.Multi == "",
		"partition-delimiter": p.PartitionDelimiter == "",
	}
	for _, name := range propertyFlags {
		if isUnset[name] && isGiven(name) {
			return cli.Usagef(`invalid --%s %q: must not be empty, zero or negative; `+
				`"starling bucket update --reset %[1]s" restores the default`, name, cmd.Flag(name).Value)
		}
	}

	return o.parseReset(isGiven)
}

func (o *declareOptions) parseReset(isGiven func(flag string) bool) error {
	for i, name := range o.reset {
		switch flag := strings.ReplaceAll(name, "_", "-"); {
		case !slices.Contains(propertyFlags, flag):
			return cli.Usagef("invalid --reset %s: must be one of %s", name, strings.Join(propertyFlags, ", "))
		case isGiven(flag):
			return cli.Usagef("--%s contradicts --reset %s: pass only one of them", flag, name)
		}

		o.reset[i] = strings.ReplaceAll(name, "-", "_")
	}

	return nil
}

func declareBucket(a *cli.App, cmd *cobra.Command, name string, o *declareOptions) error {
	if err := o.parse(cmd); err != nil {
		return err
	}

	ctx := cmd.Context()
	old, err := a.FetchBucket(ctx, name)
	if err != nil {
		return err
	}

	if old.RefusesWrites {
		if o.isUpdate { // The properties that an update would keep are gone.
			return cli.AsUsageError(bucket.DroppedError(name))
		}
		o.properties.Conflicts = cmp.Or(o.properties.Conflicts, datatype.Siblings.String())
	}

	if err := confirmFeedChange(ctx, a, old, o); err != nil {
		return err
	}

	b, err := cli.CallNode(ctx, a, func(c *client.Client, ctx context.Context) (*client.Bucket, error) {
		return c.UpdateBucket(ctx, name, o.properties, o.reset...)
	})
	if err != nil {
		return err
	}

	if o.isUpdate && !old.Declared {
		a.Note("The bucket %s had not been declared before.", name)
	}
	noteIndexChanges(a, old, o.properties)
	return printBucket(a, b)
}

// changesDelimiter reports whether the flags give b another partition delimiter.
func (o *declareOptions) changesDelimiter(b *client.Bucket) bool {
	next := o.properties.PartitionDelimiter
	isNamed := next != "" || slices.Contains(o.reset, "partition_delimiter")
	return isNamed && next != b.Properties.PartitionDelimiter
}

// confirmFeedChange prompts for confirmation if the change would expire the cursors of a bucket's
// feed. Declaring the old properties again would not undo that.
func confirmFeedChange(ctx context.Context, a *cli.App, b *client.Bucket, o *declareOptions) error {
	siblings := datatype.Siblings.String()
	disables := slices.Contains(o.reset, "changes")
	restarts := cmp.Or(b.Properties.Conflicts, siblings) == siblings && o.properties.Conflicts == datatype.LWW.String()

	effect := "restarted"
	switch {
	case disables && isLinked(ctx, a, b.Name):
		return cli.Usagef("the link of bucket %s needs its change feed: omit changes from --reset", b.Name)
	case restarts && isLinked(ctx, a, b.Name):
		return cli.Usagef("bucket %s is linked with another site, so it must keep conflicts=%s", b.Name, siblings)
	case o.yes || b.Properties.Changes == 0 || !disables && !restarts && !o.changesDelimiter(b):
		return nil
	case disables:
		effect = "disabled"
	}

	question := fmt.Sprintf("the change feed of bucket %s will be %s, and its readers must start over", b.Name, effect)
	return a.Confirm(false, question, "")
}
