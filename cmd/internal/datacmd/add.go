package datacmd

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/cmd/internal/cli"
)

func newAddCommand(a *cli.App) *cobra.Command {
	var quorum cli.QuorumFlags
	var o client.AddOptions
	var lowest, highest int64

	cmd := &cobra.Command{
		Use:   "add BUCKET KEY DELTA",
		Short: "Add to a counter",
		Long: `Add an integer, which may be negative, to a counter and print the new value. A new
counter starts at 0. In a bucket with --conflicts counter, the printed value may lack
other increments while owners of the key are down.

In a bucket with --conflicts linearizable, the value is exact, and --min and --max
refuse a step that would pass them.
With --if-match '*', the key must exist. --initial-ttl sets an expiry only if the key
is new, so the count starts over after that time, as a rate limit needs.

If the outcome of an increment is unknown, the error message says so. You can then
safely repeat the command with the same --idempotency-key for up to 30 minutes
after the first attempt. The increment counts once, although a busy counter may
briefly include a duplicate from a node that was unreachable.`,
		Example: `  starling bucket create visits --conflicts counter
  starling add visits home 1
  starling add visits home -5 --consistency all
  starling get visits home
  starling add stock tea -1 --min 0
  starling add quotas ada 1 --max 100 --initial-ttl 1m`,
		Args: cli.ExactArgs("BUCKET", "KEY", "DELTA"),
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if o.Consistency, err = quorum.Consistency(cmd.Flags(), true); err != nil {
			return err
		}

		delta, err := strconv.ParseInt(args[2], 10, 64)
		if err != nil {
			return cli.Usagef("invalid DELTA %s: must be an integer that fits in 64 bits; starling patch adds decimals",
				args[2])
		}
		if err := checkTTLs(cmd, o.TTL, o.InitialTTL); err != nil {
			return err
		}

		if cmd.Flags().Changed("min") {
			o.Min = &lowest
		}
		if cmd.Flags().Changed("max") {
			o.Max = &highest
		}

		o.Timeout = a.Timeout
		n, err := cli.CallNode(cmd.Context(), a,
			func(c *client.Client, ctx context.Context) (*client.AddResult, error) {
				return c.Add(ctx, args[0], args[1], delta, &o)
			})
		if err != nil {
			return err
		}

		doc := counterDoc{args[0], args[1], n.Value, n.Context, newAckDoc(n.Replicas, n.Coordinator)}
		return a.PrintJSONOrLine(doc, cli.Plain, "%d", n.Value)
	}

	f := cmd.Flags()
	quorum.Add(cmd, false, true)
	cli.DurationVar(f, &o.TTL, "ttl", 0,
		"expire the counter after this time, for example 1h or 30d (default: the bucket's TTL, if any)")
	addGuardFlags(cmd, &o.IfMatch, &o.InitialTTL)
	f.StringVar(&o.IdempotencyKey, "idempotency-key", "",
		"unique ID of this increment; a retry with the same ID and delta is counted once (default random)")
	f.Int64Var(&lowest, "min", 0, "linearizable: fail instead of decreasing the value below this `number`")
	f.Int64Var(&highest, "max", 0, "linearizable: fail instead of increasing the value above this `number`")
	a.AddJSONFlag(cmd)
	cmd.ValidArgsFunction = a.CompleteBucket
	return cmd
}

// counterDoc is the JSON output of "starling add".
type counterDoc struct {
	Bucket  string `json:"bucket"`
	Key     string `json:"key"`
	Value   int64  `json:"value"`
	Context string `json:"context"`
	ackDoc
}
