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
		Short: "Check whether a node can be stopped safely",
		Long: `Check whether every partition would still have a quorum of owners if a node were
stopped temporarily, for example for an upgrade. NODE defaults to the node at
--endpoint. The findings of "starling status" are shown and taken into account: a
node that is full, slow, pausing or partitioned does not count towards a quorum.

If stopping is not safe, the exit code is 4 and the reasons are listed by KIND:

  quorum    some partitions would have too few reliable owners
  hints     the node stores writes that exist nowhere else
  transfer  the node is sending or receiving data
  unknown   a node could not be reached
  down      the node is already down`,
		Example: `  starling safe-to-stop n3
  starling safe-to-stop n3 && systemctl restart starling`,
		Args: optionalArg("NODE"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.safeToStop(cmd.Context(), args) },
	}

	cmd.ValidArgsFunction = completeMember(a)
	return cmd
}

func (a *app) safeToStop(ctx context.Context, args []string) error {
	node, err := a.targetNode(ctx, args)
	if err != nil {
		return err
	}

	s, err := callNode(ctx, a, func(c *client.Client, ctx context.Context) (*client.Safety, error) {
		return c.SafeToStop(ctx, node)
	})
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
			text.addFinding(f, time.Now())
		}
	}

	if err := a.printLines(text); err != nil {
		return err
	}

	if len(s.Reasons) > 0 {
		t := newTable("KIND", "PARTITIONS", "DETAIL")
		for _, r := range s.Reasons {
			color := amber
			if s.Safe {
				color = plain
			}
			t.add(color, r.Kind, strconv.Itoa(r.Partitions), r.Detail)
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
