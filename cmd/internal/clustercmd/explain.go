package clustercmd

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"starling/client/admin"
	"starling/cmd/internal/cli"
)

func newExplainCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "explain BUCKET KEY",
		Short: "Show what each replica stores for a key, and whether they agree",
		Long: `Query every owner and every possible fallback of a key, and explain the result.

  HASH    is the same for equal replicas. A hash in parentheses belongs to a hint,
          which the node stores for the nodes listed under HINTS.
  STORED  is the number of values and tombstones in the replica, before the
          bucket's conflict mode resolves them for a read.
  ERROR   is the reason why the replica could not be read. "starling status" shows
          which nodes are down.

The key does not have to exist, and values are never shown. -o json prints the
response of GET /v1/explain.`,
		Example: `  starling explain carts alice
  starling explain carts alice -o json | jq '.replicas[] | {node, vector, siblings}'`,
		Args: cli.ExactArgs("BUCKET", "KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			doc, err := cli.CallAdmin(cmd.Context(), a, func(
				c *admin.Client, ctx context.Context,
			) (*admin.Explanation, error) {
				return c.Explain(ctx, args[0], args[1])
			})
			if err != nil {
				return err
			}
			return printExplanation(a, doc)
		},
	}
}

func printExplanation(a *cli.App, doc *admin.Explanation) error {
	t := cli.NewTable("NODE", "ROLE", "HASH", "STORED", "HINTS", "ERROR")
	for _, r := range doc.Replicas {
		if r.Error != "" {
			t.Add(cli.Red, r.Node, r.Role, "?", "?", "?", r.Error)
			continue
		}
		t.Add(cli.Plain, r.Node, r.Role, hashCell(r), storedCell(r.Siblings), hintsCell(r), "-")
	}

	color := cli.Amber
	if doc.Agree {
		color = cli.Green
	}

	partition := strconv.Itoa(doc.Partition)
	if doc.PartitionKey != nil {
		partition += " (partition key " + formatPartitionKey(doc.PartitionKeyName) + ")"
	}

	l := t.Lines()
	l.Add(color, "partition %s: %s", partition, doc.Summary)
	if i := slices.IndexFunc(doc.Replicas, func(r admin.ExplainedReplica) bool { return r.LockedBy != "" }); i >= 0 {
		l.Add(cli.Amber, "A transaction of %s holds the key. Other requests for the key wait until it has ended.",
			doc.Replicas[i].LockedBy)
	}
	if slices.ContainsFunc(doc.Replicas, func(r admin.ExplainedReplica) bool { return r.CommitRecords > 0 }) {
		l.Add(cli.Plain, "The key records the commit of a transaction until its other keys have been updated.")
	}
	return a.PrintJSONOrLines(doc, l)
}

func hashCell(r admin.ExplainedReplica) string {
	if r.Hinted {
		return "(" + r.Hash + ")"
	}
	return cli.OrDash(r.Hash)
}

// storedCell formats the number of siblings and how many of them are tombstones.
func storedCell(siblings []admin.ExplainedSibling) string {
	deleted := 0
	for _, s := range siblings {
		if s.Deleted {
			deleted++
		}
	}

	text := strconv.Itoa(len(siblings))
	if deleted > 0 {
		text += fmt.Sprintf(" (%d deleted)", deleted)
	}
	return text
}

// hintsCell formats the number of hints that a replica holds and their target nodes.
func hintsCell(r admin.ExplainedReplica) string {
	if r.Hints == 0 {
		return "0"
	}

	var names []string
	for _, h := range r.HeldFor {
		names = append(names, h.Node)
	}
	return fmt.Sprintf("%d for %s", r.Hints, strings.Join(names, ","))
}
