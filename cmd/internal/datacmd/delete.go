package datacmd

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/internal/words"
)

func newDeleteCommand(a *cli.App) *cobra.Command {
	var quorum cli.QuorumFlags
	var o client.DeleteOptions
	var isBase64 bool
	var bulk prefixFlags

	cmd := &cobra.Command{
		Use:   "delete BUCKET (KEY | --prefix PREFIX)",
		Short: "Delete a key, or all keys with a prefix",
		Long: `Delete a key. With --context, only the values covered by that context are deleted.
Otherwise the key is first read at the given consistency, and the values found are
deleted. A concurrent write survives the delete, except in lww and redis buckets,
where the later operation can win. Deleting an absent key is not an error.
In a map or counter, only the concurrent edits survive: deleting a count of 10
while another client adds 1 leaves 1. If a counter has had too many increments
since --context was read, the delete fails. Subtract the amount read instead.

With --prefix, the cluster deletes all keys that start with the prefix, in no
particular order. --after and --before are whole keys that narrow the range. This
requires the list and delete permissions on the whole prefix. If the command is
interrupted, run it again to delete the remaining keys. Keys that are written while
it runs may survive. To empty a whole bucket, use "starling bucket drop".

Put -- before a key that starts with a dash. Use --base64 for a key that a command
line cannot hold, such as one with a zero byte.

If the bucket is linked, the keys are also deleted at the other site. Pausing the
link only delays that.`,
		Example: `  starling delete carts alice
  starling delete carts alice --consistency all
  starling delete carts alice --context "$(starling get carts alice -o json | jq -r .context)"
  starling delete carts --prefix guest/ --yes
  starling delete readings --prefix s7/ --before s7/2026-03-18 --yes`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("prefix") {
				return cli.ExactArgs("BUCKET")(cmd, args)
			}
			if err := cli.RejectFlags(cmd, "--prefix", "after", "before", "yes", "dry-run"); err != nil {
				return err
			}
			return cli.ExactArgs("BUCKET", "KEY")(cmd, args)
		},
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if o.Consistency, err = quorum.Consistency(cmd.Flags(), true); err != nil {
			return err
		}

		if cmd.Flags().Changed("prefix") {
			err := cli.RejectFlags(cmd, "a single key", "context", "if-match", "idempotency-key", "base64")
			if err != nil {
				return err
			}
			for _, name := range []string{"after", "before"} { // An unset shell variable must not widen the range.
				if f := cmd.Flags().Lookup(name); f.Changed && f.Value.String() == "" {
					return cli.Usagef("--%s is empty: pass a whole key, or omit the flag", name)
				}
			}

			bulk.consistency = o.Consistency
			return deletePrefix(cmd.Context(), a, args[0], &bulk)
		}

		if err := checkContext(cmd, o.Context); err != nil {
			return err
		}
		if o.Context != "" && (quorum.R > 0 || quorum.PR > 0) {
			return cli.Usagef(
				"--r and --pr apply only to a delete without --context, which reads the key first")
		}

		key := args[1]
		if isBase64 {
			decoded, err := base64.StdEncoding.DecodeString(key)
			if err != nil {
				return cli.Usagef("invalid KEY %q: with --base64, it must be standard base64 with padding", key)
			}
			key = string(decoded)
		}

		o.Timeout = a.Timeout
		w, err := cli.CallNode(cmd.Context(), a,
			func(c *client.Client, ctx context.Context) (*client.WriteResult, error) {
				return c.Delete(ctx, args[0], key, &o)
			})
		if err != nil {
			return err
		}
		return printWritten(a, "deleted", args[0], key, w)
	}

	f := cmd.Flags()
	quorum.Add(cmd, true, true)
	f.StringVar(&o.Context, "context", "",
		"context `token` from an earlier read; delete only the values that it covers")
	addIfMatchFlag(cmd, &o.IfMatch)
	f.StringVar(&o.IdempotencyKey, "idempotency-key", "",
		"unique ID of this delete, which makes retries safe (default random)")
	f.BoolVar(&isBase64, "base64", false, "decode KEY from base64")
	a.AddJSONFlag(cmd)
	f.StringVar(&bulk.prefix, "prefix", "", "delete all keys that start with this `text`")
	f.StringVar(&bulk.after, "after", "", "with --prefix: delete only the keys that sort after this `key`")
	f.StringVar(&bulk.before, "before", "", "with --prefix: delete only the keys that sort before this `key`")
	f.BoolVar(&bulk.Yes, "yes", false, "with --prefix: do not prompt for confirmation; required without a terminal")
	f.BoolVar(&bulk.DryRun, "dry-run", false,
		"with --prefix: count the keys and show ten of them, without deleting them")
	return cmd
}

// prefixFlags holds the flags of "delete --prefix".
type prefixFlags struct {
	prefix, after, before string
	cli.ChangeFlags
	consistency client.Consistency
}

// deletedDoc is the JSON output of "delete --prefix".
type deletedDoc struct {
	Bucket   string `json:"bucket"`
	Keys     int    `json:"count"`
	DryRun   bool   `json:"dry_run"`
	Complete bool   `json:"complete"`
	// Sample holds some of the keys that a dry run found.
	Sample []listedDoc `json:"keys,omitempty"`
}

func deletePrefix(ctx context.Context, a *cli.App, bucket string, f *prefixFlags) error {
	if f.prefix == "" { // most likely an unset shell variable
		return cli.Usagef("--prefix is empty: only if you mean to delete all keys, use starling bucket drop")
	}

	effect := fmt.Sprintf("all keys in bucket %s that start with %q", bucket, f.prefix)
	if f.after != "" {
		effect += fmt.Sprintf(" and sort after %q", f.after)
	}
	if f.before != "" {
		effect += fmt.Sprintf(" and sort before %q", f.before)
	}

	effect += " will be deleted"
	if err := a.ConfirmWrites(ctx, f.ChangeFlags, effect, bucket); err != nil {
		return err
	}

	c, batch, err := a.DialBulk(f.consistency)
	if err != nil {
		return err
	}
	defer c.Close()

	ctx = cli.CancelOnSignal(ctx, func() {})
	bar, began := a.NewProgressBar(), time.Now()
	drawProgress := func(d client.DeletedKeys) {
		bar.Draw(cli.RenderBar("scanning", d.Progress) + ": " + words.Count(d.Count, "key") +
			cli.FormatRate(int64(d.Count), "key", d.Progress, time.Since(began)))
	}

	done, err := c.DeletePrefix(ctx, bucket, f.prefix, &client.DeletePrefixOptions{
		Consistency: f.consistency,
		Timeout:     batch.Timeout,
		After:       f.after,
		Before:      f.before,
		DryRun:      f.DryRun,
		Progress:    drawProgress,
	})

	bar.Clear()
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Status == http.StatusBadRequest && done.Cursor == "" {
		return err // The request was rejected before it began.
	}
	if err != nil && done.Cursor != "" && !f.DryRun {
		a.Note("run the command again to delete the remaining keys")
	}

	var sample []listedDoc
	for _, key := range done.Sample {
		sample = append(sample, newListedDoc(&client.Key{Name: key}))
	}

	return errors.Join(err, printDeleted(a, deletedDoc{
		Bucket:   bucket,
		Keys:     done.Count,
		DryRun:   f.DryRun,
		Complete: err == nil,
		Sample:   sample,
	}, done.Sample))
}

func printDeleted(a *cli.App, d deletedDoc, sample []string) error {
	var l cli.Lines
	switch keys := words.Count(d.Keys, "key"); {
	case !d.Complete && d.DryRun:
		l.Add(cli.Amber, "stopped after counting %s", keys)
	case !d.Complete:
		l.Add(cli.Amber, "stopped after deleting at least %s", keys)
	case d.DryRun:
		for _, key := range sample {
			l.Add(cli.Plain, "%s", key)
		}
		if len(d.Sample) < d.Keys {
			keys += fmt.Sprintf(", of which %d are shown", len(d.Sample))
		}
		l.Add(cli.Plain, "would delete %s", keys)
	default:
		l.Add(cli.Plain, "deleted %s", keys)
	}
	return a.PrintJSONOrLines(d, l)
}
