package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

func newDeleteCommand(a *app) *cobra.Command {
	var quorum quorumFlags
	var o client.DeleteOptions
	var asJSON bool
	var many prefixFlags
	cmd := &cobra.Command{
		Use:   "delete BUCKET (KEY | --prefix PREFIX)",
		Short: "Delete a value, or all keys with a prefix",
		Long: `Delete what --context has seen or, without it, what a read at this consistency
sees. A concurrent write survives, except in a bucket with conflicts lww, where
the later of the two wins. Deleting an absent key is no error. A counter starts
again at 0.

With --prefix, list the keys that begin with it and delete them, in byte order.
If that is interrupted, run it again: it finds the keys that are left. Keys that
are written meanwhile may stay. To empty a whole bucket, use bucket drop.`,
		Example: `  starling delete carts alice
  starling delete carts alice --consistency all
  starling delete carts alice --context "$(starling get carts alice -o json | jq -r .context)"
  starling delete carts --prefix guest/ --yes`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("prefix") {
				return exactly("BUCKET")(cmd, args)
			}
			return exactly("BUCKET", "KEY")(cmd, args)
		},
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if o.Consistency, err = quorum.consistency(cmd.Flags(), true); err != nil {
			return err
		}
		if asJSON {
			a.output = outputJSON
		}
		if cmd.Flags().Changed("prefix") {
			if err := refuseFlags(cmd, "a single key", "context", "if-match", "idempotency-key"); err != nil {
				return err
			}
			many.consistency = o.Consistency
			return a.deletePrefix(cmd.Context(), args[0], &many)
		}
		if err := refuseFlags(cmd, "--prefix", "after", "yes", "dry-run"); err != nil {
			return err
		}
		if err := checkContext(cmd, o.Context); err != nil {
			return err
		}
		if o.Context != "" && (quorum.r > 0 || quorum.pr > 0) {
			return usagef("--r and --pr are for a delete without --context, which reads first")
		}
		o.Timeout = a.timeout
		c, err := a.dial(client.Options{})
		if err != nil {
			return err
		}
		defer c.Close()
		ctx, cancel := a.within(cmd.Context())
		defer cancel()
		w, err := c.Delete(ctx, args[0], args[1], &o)
		if err != nil {
			return err
		}
		return a.printWritten("deleted", args[0], args[1], w, asJSON)
	}
	f := cmd.Flags()
	quorum.add(cmd, true, true)
	f.StringVar(&o.Context, "context", "", "`token` of what this delete supersedes")
	addIfMatch(cmd, &o.IfMatch)
	f.StringVar(&o.IdempotencyKey, "idempotency-key", "", "name of this delete (default drawn at random)")
	f.BoolVar(&asJSON, "json", false, "the same as -o json")
	f.StringVar(&many.prefix, "prefix", "", "delete all keys that begin with this `text`")
	f.StringVar(&many.after, "after", "", "with --prefix: only those after this `key`, where an earlier run stopped")
	f.BoolVar(&many.yes, "yes", false, "with --prefix: do not ask; needed where there is no terminal")
	f.BoolVar(&many.dryRun, "dry-run", false, "with --prefix: count the keys and delete nothing")
	return cmd
}

// prefixFlags are those of a delete of many keys.
type prefixFlags struct {
	prefix, after string
	yes, dryRun   bool
	consistency   client.Consistency
}

// deletedDoc is what became of a delete of many keys.
type deletedDoc struct {
	Bucket   string `json:"bucket"`
	Keys     int    `json:"keys"`
	DryRun   bool   `json:"dry_run"`
	Complete bool   `json:"complete"`
}

func (a *app) deletePrefix(ctx context.Context, bucket string, f *prefixFlags) error {
	question := fmt.Sprintf("all keys of %s that begin with %q will be deleted", bucket, f.prefix)
	switch {
	case f.prefix == "": // most likely a variable that was not set
		return usagef("--prefix is empty: to delete all keys, use starling bucket drop")
	case f.yes || f.dryRun:
	case !isTerminal(a.in) || !isTerminal(a.err):
		return usagef("--yes is missing: %s (--dry-run counts them)", question)
	default:
		if err := askYes(a.in, a.err, question); err != nil {
			return err
		}
	}
	c, batch, err := a.dialBulk(f.consistency)
	if err != nil {
		return err
	}
	defer c.Close()
	ctx = endAtSignal(ctx, func() {})
	doc, bar, last := deletedDoc{Bucket: bucket, DryRun: f.dryRun}, a.newBar(), ""
	list := client.KeysOptions{Prefix: f.prefix, After: f.after, Level: f.consistency.Level, R: f.consistency.R, Timeout: batch.Timeout}
	if list.Level == "any" {
		list.Level = "one"
	}
	err = inDeletes(c.Keys(ctx, bucket, &list), func(ops []client.Op) error {
		if !f.dryRun {
			results, err := c.Batch(ctx, bucket, ops, &batch)
			for _, r := range results {
				err = cmp.Or(err, r.Err)
			}
			if err != nil {
				return err
			}
		}
		doc.Keys, last = doc.Keys+len(ops), ops[len(ops)-1].Key
		bar.draw(listLine(doc.Keys, last))
		return nil
	})
	bar.clear()
	switch doc.Complete = err == nil; {
	case err == nil && a.secured():
		a.notePartial(ctx, c, bucket, f.prefix, client.RightList)
	case err != nil && last != "" && last == printable(last) && !f.dryRun:
		a.note("run the command again to continue; --after %s saves passing over what is deleted", words.Shell(last))
	}
	return errors.Join(err, a.printDeleted(doc))
}

// inDeletes passes deletes of the keys to send, a batch at a time, until something fails.
func inDeletes(keys iter.Seq2[client.Key, error], send func([]client.Op) error) error {
	var ops []client.Op
	for key, err := range keys {
		if err != nil {
			return err
		}
		if ops = append(ops, client.Op{Kind: client.OpDelete, Key: key.Name}); len(ops) == client.MaxBatch {
			if err := send(ops); err != nil {
				return err
			}
			ops = nil
		}
	}
	if len(ops) == 0 {
		return nil
	}
	return send(ops)
}

func (a *app) printDeleted(d deletedDoc) error {
	switch keys := words.Count(d.Keys, "key"); {
	case a.output == outputJSON:
		return a.printJSON(d)
	case !d.Complete:
		return a.printLine(amber, "stopped after at least %s", keys)
	case d.DryRun:
		return a.printLine(plain, "would delete %s", keys)
	default:
		return a.printLine(plain, "deleted %s", keys)
	}
}
