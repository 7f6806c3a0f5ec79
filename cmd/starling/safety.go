package main

import (
	"context"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
)

func newSafeToStopCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "safe-to-stop [NODE]",
		Short: "Say whether a node may be stopped without harm",
		Long: `Say whether a node can be stopped for a while, for example for an upgrade, and
every partition still has a quorum of owners. Without NODE it is about the node
that --endpoint names. The findings of starling status are shown, and count: no
quorum may depend on a node that is full, slow, freezing or cut off.

If it is not safe the exit code is 4 and the reasons are listed, by KIND:
  quorum     partitions would have too few owners to rely on
  hints      the node keeps writes that are nowhere else
  transfer   the node is sending or receiving data
  unknown    a node could not be asked
  down       the node is already down`,
		Example: `  starling safe-to-stop n3
  starling safe-to-stop n3 && systemctl restart starling`,
		Args: upToOne("NODE"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.safeToStop(cmd.Context(), args) },
	}
	cmd.ValidArgsFunction = a.completeMember
	return cmd
}

func (a *app) safeToStop(ctx context.Context, args []string) error {
	node, err := a.nodeMeant(ctx, args)
	if err != nil {
		return err
	}
	s, err := ask(ctx, a, func(c *client.Client, ctx context.Context) (*client.Safety, error) { return c.SafeToStop(ctx, node) })
	if err != nil {
		return err
	}
	if err := a.printSafety(s); err != nil {
		return err
	}
	if !s.Safe {
		return errNotSafe
	}
	return nil
}

func (a *app) printSafety(s *client.Safety) error {
	if a.output == outputJSON {
		return a.printJSON(s)
	}
	var text lines
	for _, f := range s.Findings {
		if f.Severity != client.Note {
			text.finding(f, time.Now())
		}
	}
	if err := a.printLines(text); err != nil {
		return err
	}
	if len(s.Reasons) > 0 {
		t := newTable("KIND", "PARTITIONS", "DETAIL")
		for _, r := range s.Reasons {
			line := amber
			if s.Safe {
				line = plain
			}
			t.add(line, r.Kind, strconv.Itoa(r.Partitions), r.Detail)
		}
		if err := a.printTable(t); err != nil {
			return err
		}
	}
	if s.Safe {
		return a.printLine(green, "%s may be stopped", s.Node)
	}
	return a.printLine(red, "%s should not be stopped now", s.Node)
}
