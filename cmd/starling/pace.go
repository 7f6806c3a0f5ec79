package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/config"
	"starling/internal/words"
)

// What may be asked for in the place of a rate.
const paceHold, paceDefault = "hold", "default"

const defaultPaceFor = time.Hour

// paceText is the pace in force, for people.
func paceText(p *client.Pace) string {
	if p.Held {
		return "held"
	}
	return words.Bytes(p.BytesPerSecond) + "/s"
}

// paceCall asks one member for its pace, or for another.
type paceCall func(*client.Client, context.Context, string) (*client.Pace, error)

func newPaceCommand(a *app) *cobra.Command {
	var nodes []string
	span := defaultPaceFor
	cmd := &cobra.Command{
		Use:   "pace [RATE|hold|default]",
		Short: "Show, slow down or hold the transfers of partitions, for a while",
		Long: `Show the pace at which every member transfers partitions, or change it for a
while. RATE is in bytes a second, 65536 or more, or with a unit, such as 8MiB. hold has no partition transferred, for the peak hour; default goes back to
the setting transfer_bytes_per_second of each node.

A pace that was set ends by itself, after --for, and with the node's process: it
is for the hours in which clients need all that the nodes have. What is held is
only slower to be whole again, and nothing is lost; but a node that joins waits
for its share meanwhile, and one that leaves cannot go.

Every member is told by itself, or those that --node names. Which pace each has
now is then shown; the exit code is not 0 where one could not be reached or
refused. To ask again does no harm.`,
		Example: `  starling cluster pace
  starling cluster pace hold --for 2h
  starling cluster pace 8MiB --node n3 --node n4
  starling cluster pace default`,
		Args: upToOne("RATE, hold or default"),
		ValidArgsFunction: func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return []string{paceHold, paceDefault}, cobra.ShellCompDirectiveNoFileComp
		},
	}
	f := cmd.Flags()
	f.DurationVar(&span, "for", span, "how long a RATE or hold is in force, 1s to 24h")
	f.StringArrayVar(&nodes, "node", nil, "only this `node`; may be repeated")
	a.completeMembers(cmd, "node")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 || args[0] == paceDefault {
			if f.Changed("for") {
				return usagef("--for %v: it is for a RATE or hold alone", span)
			}
		}
		call, err := parsePace(args, span)
		if err != nil {
			return err
		}
		return a.pace(cmd.Context(), call, len(args) > 0, nodes)
	}
	return cmd
}

// parsePace is what an argument asks for; without one, to be told.
func parsePace(args []string, span time.Duration) (paceCall, error) {
	switch {
	case len(args) == 0:
		return (*client.Client).Pace, nil
	case args[0] == paceDefault:
		return (*client.Client).ResetPace, nil
	case span < time.Second || span > client.MaxPaceFor:
		return nil, usagef("--for %v: 1s to 24h is allowed", span)
	}
	rate, err := parseRate(args[0])
	if err != nil {
		return nil, err
	}
	return func(c *client.Client, ctx context.Context, address string) (*client.Pace, error) {
		return c.SetPace(ctx, address, rate, span)
	}, nil
}

// parseRate is in bytes per second; 0 for hold.
func parseRate(text string) (int64, error) {
	if text == paceHold {
		return 0, nil
	}
	rate, ok := config.ParseSize(text)
	if !ok || rate < client.MinPace || rate > client.MaxPace {
		return 0, usagef("RATE %s: hold, default, or 64KiB to 64GiB a second is allowed, in bytes or with a unit such as KiB or MB", text)
	}
	return rate, nil
}

// pacesDoc is the JSON of cluster pace.
type pacesDoc struct {
	Nodes      []client.Pace `json:"nodes"`
	Unanswered []unanswered  `json:"unanswered"`
}

func (a *app) pace(ctx context.Context, call paceCall, changes bool, names []string) error {
	answers, err := a.askPaces(ctx, call, names)
	if err != nil {
		return err
	}
	doc := pacesDoc{Nodes: []client.Pace{}}
	var failed error
	if changes {
		doc.Unanswered, failed = untold(answers)
	} else {
		doc.Unanswered, failed = absent(a, answers)
	}
	for _, r := range answers {
		if r.err == nil {
			r.doc.Node = r.member.Name
			doc.Nodes = append(doc.Nodes, *r.doc)
		}
	}
	if a.output == outputJSON {
		return errors.Join(a.printJSON(doc), failed)
	}
	return errors.Join(a.printPaces(answers), failed)
}

// askPaces asks every member that has not left, or those that are named.
func (a *app) askPaces(ctx context.Context, call paceCall, names []string) ([]memberAnswer[client.Pace], error) {
	cluster, err := ask(ctx, a, (*client.Client).Cluster)
	if err != nil {
		return nil, err
	}
	if cluster.ID == "" { // then nobody would be told, and nothing go wrong
		return nil, errors.New("the node has not joined a cluster")
	}
	members, err := membersNamed(remaining(cluster.Members), names)
	if err != nil {
		return nil, err
	}
	return askMembers(ctx, a, members, call)
}

// membersNamed are the members that names mean, by name or ID; without names
// all.
func membersNamed(members []client.Member, names []string) ([]client.Member, error) {
	if len(names) == 0 {
		return members, nil
	}
	meant := map[string]bool{} // by ID
	for _, name := range names {
		var ids []string
		for _, m := range members {
			if m.ID == name {
				ids = []string{m.ID}
				break
			}
			if m.Name == name {
				ids = append(ids, m.ID)
			}
		}
		switch len(ids) {
		case 0:
			return nil, usagef("--node %s: there is no such member", name)
		case 1:
			meant[ids[0]] = true
		default:
			return nil, usagef("--node %s: it is the name of %s: give the ID", name, strings.Join(ids, " and "))
		}
	}
	return slices.DeleteFunc(members, func(m client.Member) bool { return !meant[m.ID] }), nil
}

// untold are the members that did not do what they were asked. It is an error
// where there is any: one that is held for dead from here may well transfer.
func untold(answers []memberAnswer[client.Pace]) ([]unanswered, error) {
	silent := []unanswered{}
	var all []error
	var texts []string
	for _, r := range answers {
		if r.err == nil {
			continue
		}
		silent = append(silent, unanswered{Node: r.member.Name, Alive: r.member.Alive, Error: message(r.err)})
		all = append(all, fmt.Errorf("%s: %w", r.member.Name, r.err))
		texts = append(texts, r.member.Name+": "+message(r.err))
	}
	switch len(silent) {
	case 0:
		return silent, nil
	case len(answers):
		return silent, errors.Join(all...)
	default: // their errors are their own, not that of the whole command
		return silent, fmt.Errorf("not done at %s", strings.Join(texts, "; "))
	}
}

func (a *app) printPaces(answers []memberAnswer[client.Pace]) error {
	t := newTable("NODE", "PACE", "SETTING", "UNTIL")
	for _, r := range answers {
		line := plain
		switch {
		case r.err != nil:
			t.add(red, r.member.Name, "unknown", "-", "-")
			continue
		case r.doc.BytesPerSecond != r.doc.Setting:
			line = amber
		}
		t.add(line, r.member.Name, paceText(r.doc), words.Bytes(r.doc.Setting)+"/s", dash(formatTime(r.doc.Until.Time)))
	}
	return a.printTable(t)
}
