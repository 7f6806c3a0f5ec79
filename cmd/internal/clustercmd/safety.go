package clustercmd

import (
	"context"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/cmd/internal/cli"
)

func newSafeToStopCommand(a *cli.App) *cobra.Command {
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
		Args: cli.OptionalArg("NODE"),
		RunE: func(cmd *cobra.Command, args []string) error { return safeToStop(cmd.Context(), a, args) },
	}

	cmd.ValidArgsFunction = completeMember(a)
	return cmd
}

func safeToStop(ctx context.Context, a *cli.App, args []string) error {
	node, err := targetNode(ctx, a, args)
	if err != nil {
		return err
	}

	s, err := cli.CallNode(ctx, a, func(c *client.Client, ctx context.Context) (*client.Safety, error) {
		return c.SafeToStop(ctx, node)
	})
	if err != nil {
		return err
	}
	if err := printSafety(a, s); err != nil {
		return err
	}
	if !s.Safe {
		return cli.ErrNotSafe
	}

	return nil
}

func printSafety(a *cli.App, s *client.Safety) error {
	if a.Output == cli.OutputJSON {
		return a.PrintJSON(s)
	}

	var text cli.Lines
	for _, f := range s.Findings {
		if f.Severity != client.Note {
			addFinding(&text, f, time.Now())
		}
	}

	if err := a.PrintLines(text); err != nil {
		return err
	}

	if len(s.Reasons) > 0 {
		t := cli.NewTable("KIND", "PARTITIONS", "DETAIL")
		for _, r := range s.Reasons {
			color := cli.Amber
			if s.Safe {
				color = cli.Plain
			}
			t.Add(color, r.Kind, strconv.Itoa(r.Partitions), r.Detail)
		}

		if err := a.PrintTable(t); err != nil {
			return err
		}
	}

	if s.Safe {
		return a.PrintLine(cli.Green, "%s may be stopped", s.Node)
	}
	return a.PrintLine(cli.Red, "%s should not be stopped now", s.Node)
}
