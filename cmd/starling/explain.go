package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"starling/client"
)

func newExplainCommand(a *app) *cobra.Command {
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
		Args: exactArgs("BUCKET", "KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			doc, err := callNode(cmd.Context(), a, func(
				c *client.Client, ctx context.Context,
			) (*client.Explanation, error) {
				return c.Explain(ctx, args[0], args[1])
			})
			if err != nil {
				return err
			}
			if a.output == outputJSON {
				return a.printJSON(doc)
			}

			return a.printExplanation(doc)
		},
	}
}

func (a *app) printExplanation(doc *client.Explanation) error {
	t := newTable("NODE", "ROLE", "HASH", "STORED", "HINTS", "ERROR")
	for _, r := range doc.Replicas {
		if r.Error != "" {
			t.add(red, r.Node, r.Role, "?", "?", "?", r.Error)
			continue
		}
		t.add(plain, r.Node, r.Role, hashCell(r), storedCell(r.Siblings), hintsCell(r), "-")
	}

	if err := a.printTable(t); err != nil {
		return err
	}

	color := amber
	if doc.Agree {
		color = green
	}

	partition := strconv.Itoa(doc.Partition)
	if doc.PartitionKey != nil {
		partition += " (partition key " + formatPartitionKey(doc.PartitionKeyName) + ")"
	}
	return a.printLine(color, "partition %s: %s", partition, doc.Summary)
}

func hashCell(r client.ExplainedReplica) string {
	if r.Hinted {
		return "(" + r.Hash + ")"
	}
	return orDash(r.Hash)
}

// storedCell formats the number of siblings and how many of them are tombstones.
func storedCell(siblings []client.ExplainedSibling) string {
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
func hintsCell(r client.ExplainedReplica) string {
	if r.Hints == 0 {
		return "0"
	}

	var names []string
	for _, h := range r.HeldFor {
		names = append(names, h.Node)
	}
	return fmt.Sprintf("%d for %s", r.Hints, strings.Join(names, ","))
}
