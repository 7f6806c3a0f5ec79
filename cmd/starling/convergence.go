package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

func newConvergenceCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "convergence",
		Short: "Show whether the replicas are proven equal, and what stands in the way",
		Long: `Ask every member when its replicas were last proven equal to those of the other
owners, and say whether the cluster is converged or what is missing.

The proof for a pair, two owners of a partition, is valid until one of them was
down or restarted, or a comparison ended differently. Pairs without a valid proof
are counted for each two nodes. Deleted keys that are not purged yet are shown with
what blocks the purge; they do not count against convergence. -o json prints the
answer of GET /v1/convergence?stale=true, which lists the pairs without a proof.

Proofs compare hashes and do not read the values from disk. The scrub does that
(see starling scrub), and the output gives the age of the oldest member's last one.

The exit code is 4 if the cluster is not converged.`,
		Example: `  starling convergence
  starling convergence -o json | jq '{converged, oldest_proof_seconds, hints}'
  until starling convergence >/dev/null 2>&1; do sleep 1; done`,
		Args: exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			doc, err := a.stalePairs(cmd.Context())
			if err != nil {
				return err
			}
			if err := a.printConvergence(doc); err != nil {
				return err
			}
			if !doc.Converged {
				return errNotConverged
			}
			return nil
		},
	}
}

func (a *app) stalePairs(ctx context.Context) (*client.Convergence, error) {
	return ask(ctx, a, func(c *client.Client, ctx context.Context) (*client.Convergence, error) {
		return c.Convergence(ctx, client.StalePairs)
	})
}

func (a *app) printConvergence(doc *client.Convergence) error {
	if a.output == outputJSON {
		return a.printJSON(doc)
	}
	line := green
	if !doc.Converged {
		line = red
	}
	if err := a.printLine(line, "%s", convergenceText(doc)); err != nil {
		return err
	}
	if groups := staleGroups(doc.Pairs); len(groups) > 0 {
		t := newTable("A", "B", "PAIRS", "NEVER PROVEN", "OLDEST PROOF")
		for _, g := range groups {
			t.add(amber, g.a, g.b, strconv.Itoa(g.pairs), strconv.Itoa(g.unproven), g.oldest())
		}
		if err := a.printTable(t); err != nil {
			return err
		}
	}
	if err := a.printLine(plain, "%s", verifiedText(doc)); err != nil {
		return err
	}
	if doc.Tombstones > 0 {
		if err := a.printLine(plain, "%s of deleted keys not purged yet", words.Count(doc.Tombstones, "copy")); err != nil {
			return err
		}
	}
	for _, b := range doc.PurgeBlockers {
		if err := a.printLine(amber, "purge waits for %s: %s", b.Node, b.Reason); err != nil {
			return err
		}
	}
	return nil
}

// convergenceText is one line: since when the replicas are proven equal, or
// what stands in the way.
func convergenceText(doc *client.Convergence) string {
	if !doc.Converged {
		return "not converged: " + strings.Join(obstacles(doc), ", ")
	}
	if doc.PairsTotal == 0 || doc.OldestProofSeconds == nil {
		return "converged, no partition has two owners"
	}
	return "converged, oldest proof " + secondsText(*doc.OldestProofSeconds) + " ago"
}

// obstacles are what keeps a cluster from being converged.
func obstacles(doc *client.Convergence) []string {
	var list []string
	if doc.Stale > 0 {
		list = append(list, words.Count(doc.Stale, "pair"))
	}
	if len(doc.Unreachable) > 0 {
		list = append(list, strings.Join(doc.Unreachable, ", ")+" unreachable")
	}
	if doc.Hints > 0 {
		list = append(list, words.Count(doc.Hints, "hint"))
	}
	if doc.Filling > 0 {
		list = append(list, words.Count(doc.Filling, "partition")+" being filled")
	}
	if len(list) == 0 {
		list = append(list, "the node does not say why")
	}
	return list
}

// secondsText rounds to what a person reads.
func secondsText(seconds float64) string {
	switch {
	case seconds < 10:
		return fmt.Sprintf("%.1f s", seconds)
	case seconds < 120:
		return fmt.Sprintf("%.0f s", seconds)
	default:
		return (time.Duration(seconds) * time.Second).String()
	}
}

// staleGroup sums up the pairs of the same two nodes that do not hold.
type staleGroup struct {
	a, b            string
	pairs, unproven int
	oldestSeconds   float64
}

func (g *staleGroup) oldest() string {
	if g.unproven == g.pairs {
		return "-"
	}
	return secondsText(g.oldestSeconds) + " ago"
}

// staleGroups are sorted, those with the most pairs first.
func staleGroups(pairs []client.ConvergencePair) []*staleGroup {
	groups := make(map[[2]string]*staleGroup)
	for _, p := range pairs {
		if p.Holds {
			continue
		}
		g := groups[[2]string{p.A, p.B}]
		if g == nil {
			g = &staleGroup{a: p.A, b: p.B}
			groups[[2]string{p.A, p.B}] = g
		}
		g.pairs++
		if p.ProvenSecondsAgo == nil {
			g.unproven++
		} else {
			g.oldestSeconds = max(g.oldestSeconds, *p.ProvenSecondsAgo)
		}
	}
	return slices.SortedFunc(maps.Values(groups), func(x, y *staleGroup) int {
		return cmp.Or(cmp.Compare(y.pairs, x.pairs), strings.Compare(x.a, y.a), strings.Compare(x.b, y.b))
	})
}
