package datacmd

import (
	"context"
	"encoding/json"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/cmd/internal/cli"
	"starling/internal/patchtext"
)

func newPatchCommand(a *cli.App) *cobra.Command {
	var quorum cli.QuorumFlags
	var o client.PatchOptions

	cmd := &cobra.Command{
		Use:   "patch BUCKET KEY (OPERATION... | JSON|-|@FILE)",
		Short: "Edit the fields of a map",
		Long: `Edit a key in a bucket with --conflicts map or linearizable, and print the new
document. The key and any missing parents of a field are created. The operations
are applied in order, and if one is invalid, nothing is changed:

  set PATH VALUE              write a field
  remove PATH                 remove a field and everything in it
  add-to-set PATH VALUE       add a member to a set
  remove-from-set PATH VALUE  remove a member from a set
  increment PATH DELTA        add an integer, which may be negative, to a counter

A bucket with --conflicts linearizable takes the same operations, and adds decimals
exactly. The PATH '' increments or tests its whole value. It also takes these conditions.
If one is not met, nothing is changed:

  test PATH VALUE             require that a field has a value
  test-that PATH OP VALUE     compare a field by =, !=, <, <=, >, >=, prefix or exists
  test-absent PATH            require that a field does not exist
  increment ... min N, max N  require that the step does not pass a bound

In such a bucket, --if-match '*' requires that the key exists, and --initial-ttl sets
an expiry only if the key is new.

PATH is a JSON Pointer, such as /items/milk. In a field's name, write ~1 for a slash
and ~0 for a tilde. VALUE is JSON, or else a string: 42 is a number, and both '"42"'
and Berlin are strings.

In place of the operations, you can give the body of a PATCH request as JSON, as -
for standard input, or as @FILE. An object is a merge patch (RFC 7396), in which
null removes a field.

If the outcome is unknown, the error message says so. You can then safely repeat the
command with the same --idempotency-key for up to 30 minutes after the first attempt.`,
		Example: `  starling bucket create carts --conflicts map
  starling patch carts alice increment /items/milk 2 add-to-set /coupons SPRING
  starling patch carts alice remove /items/milk
  starling patch stock tea test-absent /orders/17 increment /left -2 min 0 set /orders/17 2
  starling patch sessions s1 set /page /cart --if-match '*' --ttl 30m
  starling patch profiles alice '{"address": {"city": "Berlin"}, "nickname": null}'`,
		Args: cli.MinArgs("BUCKET", "KEY", "OPERATION..."),
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if o.Consistency, err = quorum.Consistency(cmd.Flags(), true); err != nil {
			return err
		}
		if err := checkContext(cmd, o.Context); err != nil {
			return err
		}
		if err := checkTTLs(cmd, o.TTL, o.InitialTTL); err != nil {
			return err
		}

		body, err := readPatch(a, args[2:])
		if err != nil {
			return err
		}

		o.Timeout = a.Timeout
		res, err := cli.CallNode(cmd.Context(), a, func(
			c *client.Client, ctx context.Context,
		) (*client.PatchResult, error) {
			return c.PatchJSON(ctx, args[0], args[1], body, &o)
		})
		if err != nil {
			return err
		}

		doc := patchedDoc{newWrittenDoc(args[0], args[1], &res.WriteResult), res.Data}
		return a.PrintJSONOrLine(doc, cli.Plain, "%s", res.Data)
	}

	f := cmd.Flags()
	quorum.Add(cmd, true, true)
	f.StringVar(&o.Context, "context", "",
		"context `token` from an earlier read; remove and overwrite only what that read saw")

	cli.DurationVar(
		f,
		&o.TTL,
		"ttl",
		0,
		"expire the key after this time, for example 1h or 30d (default: "+
			"the key keeps an expiry that a client has set, or else gets the bucket's TTL)",
	)
	addGuardFlags(cmd, &o.IfMatch, &o.InitialTTL)

	f.StringVar(&o.IdempotencyKey, "idempotency-key", "",
		"unique ID of this edit; a retry with the same ID and operations is applied once (default random)")
	a.AddJSONFlag(cmd)
	cmd.ValidArgsFunction = a.CompleteBucket
	return cmd
}

// addGuardFlags registers the flags of an edit that depend on whether the key exists.
func addGuardFlags(cmd *cobra.Command, ifMatch *string, initialTTL *time.Duration) {
	addIfMatchFlag(cmd, ifMatch)
	cli.DurationVar(cmd.Flags(), initialTTL, "initial-ttl", 0,
		"linearizable: like --ttl, but only for a new key; an existing key keeps its expiry")
}

// checkTTLs validates the values of --ttl and --initial-ttl.
func checkTTLs(cmd *cobra.Command, ttl, initialTTL time.Duration) error {
	switch f := cmd.Flags(); {
	case f.Changed("ttl") && ttl <= 0:
		return cli.Usagef("invalid --ttl %v: must be positive", ttl)
	case f.Changed("initial-ttl") && initialTTL <= 0:
		return cli.Usagef("invalid --initial-ttl %v: must be positive", initialTTL)
	case ttl != 0 && initialTTL != 0:
		return cli.Usagef("--ttl and --initial-ttl cannot be used together: " +
			"--ttl renews the expiry with every write, and --initial-ttl sets it only for a new key")
	}
	return nil
}

// readPatch returns the request body for the arguments that follow the key.
func readPatch(a *cli.App, args []string) ([]byte, error) {
	if len(args) == 1 && !patchtext.IsOperation(args[0]) {
		return readInput(a.In, args[0])
	}

	body, err := patchtext.Parse(args)
	if err != nil {
		return nil, cli.AsUsageError(err)
	}
	return body, nil
}

// patchedDoc is the JSON output of "starling patch".
type patchedDoc struct {
	writtenDoc
	Document json.RawMessage `json:"document"`
}
