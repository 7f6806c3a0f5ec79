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
		Short: "Show what every node holds for a key, and whether they agree",
		Long: `Ask every owner of a key, and every possible fallback, what it holds, and explain
the result. Equal copies have the same HASH; a hash in brackets is that of a hint,
which the node keeps for the nodes listed in HINTS. STORED counts the values and
deletes in a copy, before the bucket's mode resolves them for a read. ERROR says why
the node you asked got no copy from another; "starling status" says who is down.

The key need not exist, and no value is shown. -o json prints the answer of
GET /v1/explain.`,
		Example: `  starling explain carts alice
  starling explain carts alice -o json | jq '.replicas[] | {node, vector, siblings}'`,
		Args: exactly("BUCKET", "KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			doc, err := ask(cmd.Context(), a, func(c *client.Client, ctx context.Context) (*client.Explanation, error) {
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
	line := amber
	if doc.Agree {
		line = green
	}
	return a.printLine(line, "partition %d: %s", doc.Partition, doc.Verdict)
}

func hashCell(r client.ExplainedReplica) string {
	if r.Hinted {
		return "(" + r.Hash + ")"
	}
	return dash(r.Hash)
}

// storedCell counts values and deletes.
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

// hintsCell counts the hints and says whom they are for.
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
