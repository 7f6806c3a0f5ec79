package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

// newClusterCommand returns the "cluster" command group, which manages cluster membership.
func newClusterCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cluster",
		Short: "Plan and make membership changes, and throttle transfers",
	}
	cmd.AddCommand(newPlanCommand(a), newLeaveCommand(a), newRemoveCommand(a), newReplaceCommand(a),
		newAcceptLossCommand(a), newThrottleCommand(a), newKeysCommand(a), newFeaturesCommand(a))
	return cmd
}

func newPlanCommand(a *app) *cobra.Command {
	var p client.Proposal
	cmd := &cobra.Command{
		Use:   "plan",
		Short: "Preview a membership change without applying it",
		Long: `Preview a membership change without applying it. The plan shows:

  - for each node, the partitions that it owns before and after the change, the
    partitions that it gains and loses, and the bytes that it receives and sends
  - how long the transfers take at the configured rate limit
  - how many node or zone failures the cluster tolerates before and after
  - any data that would be lost

All flags are repeatable, and several changes are combined into one plan. Without
flags, the plan shows the transfers that are still outstanding.

To actually add a node or change a weight or zone, start the node with --join,
--weight or --zone; see "starling serve".`,
		Example: `  starling cluster plan --join n6 --join n7:rack-b
  starling cluster plan --leave n3
  starling cluster plan --replace n2:n6 --weight n1:200 -o json`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.showPlan(cmd.Context(), p) },
	}

	f := cmd.Flags()
	f.StringArrayVar(&p.Leave, "leave", nil, "plan for this `node` to leave")
	f.StringArrayVar(&p.Remove, "remove", nil, "plan to remove this dead `node`")
	f.StringArrayVar(&p.Join, "join", nil, "plan to add a node, given as `NAME[:ZONE[:WEIGHT]]`")
	f.StringArrayVar(&p.Weight, "weight", nil, "plan to change a node's weight, given as `NODE:WEIGHT`")
	f.StringArrayVar(&p.Zone, "zone", nil, "plan to change a node's zone, given as `NODE:ZONE`")
	f.StringArrayVar(&p.Replace, "replace", nil, "plan to replace a dead node, given as `DEAD:NEW`")
	a.completeMemberFlag(cmd, "leave")
	a.completeMemberFlag(cmd, "remove")
	return cmd
}

func newLeaveCommand(a *app) *cobra.Command {
	var o changeFlags
	var wait bool
	cmd := &cobra.Command{
		Use:   "leave [NODE]",
		Short: "Decommission a running node",
		Long: `Decommission a node. It transfers its partitions and hints to other members, is
removed from the cluster, and exits with code 0. NODE defaults to the node at
--endpoint. Leaving cannot be canceled, but the node can later join as a new member
with an empty data directory.

The command returns as soon as the node has started to leave. With --wait, it
returns when the node has left, and has no time limit unless you pass --timeout.
A member that is down can block the leave; starling status shows such members.
The node continues to leave even if the command stops waiting. It is safe to
repeat the command.`,
		Example: `  starling cluster leave n3 --dry-run
  starling cluster leave n3 --yes --wait`,
		Args: optionalArg("NODE"),
	}

	o.add(cmd)
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the node has left")
	cmd.ValidArgsFunction = completeMember(a)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx := cmd.Context()
		node, err := a.targetNode(ctx, args)
		if err != nil {
			return err
		}

		return a.changeMembership(ctx, memberChange{
			proposal: client.Proposal{Leave: []string{node}},
			question: node + " will transfer its data, leave the cluster permanently and stop",
			apply:    func(c *client.Client, ctx context.Context) (*client.Change, error) { return c.Leave(ctx, node) },
			wait:     wait,
		}, &o)
	}

	return cmd
}

func newRemoveCommand(a *app) *cobra.Command {
	var o changeFlags
	var force bool
	cmd := &cobra.Command{
		Use:   "remove NODE",
		Short: "Permanently remove a dead node from the cluster",
		Long: `Remove a dead node that will not return. Other members take over its partitions and
stream the data from the remaining owners. The node can never rejoin with its old
data directory. To remove a running node, use "starling cluster leave" instead.

The command fails with exit code 5 if the node is alive, or if a partition would be
left without a complete replica. Use --dry-run to see which partitions are
affected. In that case, restart the node or wait for running transfers to finish.
--force removes the node anyway, and any data stored only on that node is lost.

If a partition loses two owners at once, even without --force, its keys may revert
to older values, and its linearizable keys become unavailable. See
"starling cluster accept-loss".`,
		Example: `  starling cluster remove n3 --dry-run
  starling cluster remove n3 --yes`,
		Args: exactArgs("NODE"),
	}

	o.add(cmd)
	cmd.Flags().BoolVar(&force, "force", false, "remove the node even if data would be lost")
	cmd.ValidArgsFunction = completeMember(a)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		node := args[0]
		return a.changeMembership(cmd.Context(), memberChange{
			proposal: client.Proposal{Remove: []string{node}},
			question: node + " will be removed permanently, and any data stored only there will be lost",
			apply: func(c *client.Client, ctx context.Context) (*client.Change, error) {
				return c.Remove(ctx, node, force)
			},
		}, &o)
	}

	return cmd
}

func newAcceptLossCommand(a *app) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "accept-loss",
		Short: "Unblock keys that may have lost writes",
		Long: `Unblock keys that are unavailable because their latest writes may have been lost.
"starling status" reports such keys with one of three findings:

  KeysLost     The keys were damaged on disk, and no copy is known to be current.
  WritesLost   Most owners of a partition, or its only owner, lost their write-ahead log.
  KeysInDoubt  Two owners of a partition were removed or replaced at once. This blocks
               only the keys of linearizable buckets.

The cluster then serves the remaining data. A key may revert to an older value or
disappear, and a lease may be lost while it is held. Versions and fencing numbers
still only increase. The readers of all change feeds must start over. This cannot be
undone.

If you removed or replaced nodes, first make sure that they are stopped, and wait until
"starling status" shows no pending partitions.`,
		Example: `  starling cluster accept-loss --yes`,
		Args:    exactArgs(),
	}

	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		const effect = "in all buckets of this cluster, keys that have lost writes may revert to older values " +
			"or disappear, and all change feeds and links start over"
		if err := a.confirm(yes, effect, ""); err != nil {
			return err
		}

		switch doc, err := callNode(cmd.Context(), a, (*client.Client).AcceptLoss); {
		case err != nil:
			return err
		case a.output == outputJSON:
			return a.printJSON(doc)
		case doc.Partitions == 0:
			return a.printLine(plain, "no keys are blocked; nothing was changed")
		default:
			return a.printLine(plain, "accepted the loss in %s", words.Count(doc.Partitions, "partition"))
		}
	}

	return cmd
}

func newReplaceCommand(a *app) *cobra.Command {
	var o changeFlags
	var by string
	var force bool

	cmd := &cobra.Command{
		Use:   "replace DEAD --by NODE",
		Short: "Replace a dead node with another member",
		Long: `Remove a dead node that will not return, and assign its place in the ring to another
member. If that member has the same weight and zone, it receives the dead node's
partitions and no other data moves. A new node can also replace a dead one as it
joins; see "starling serve --replace".

The safety checks are the same as for "starling cluster remove", and --force
overrides them in the same way.`,
		Example: `  starling cluster replace n3 --by n6 --dry-run
  starling cluster replace n3 --by n3-2 --yes`,
		Args: exactArgs("DEAD"),
	}

	o.add(cmd)
	f := cmd.Flags()
	f.StringVar(&by, "by", "", "the replacement `node`")
	f.BoolVar(&force, "force", false, "replace the node even if data would be lost")
	a.completeMemberFlag(cmd, "by")
	cmd.ValidArgsFunction = completeMember(a)

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		dead := args[0]
		if by == "" {
			return usagef("--by is required: specify the node that replaces %s", dead)
		}

		return a.changeMembership(cmd.Context(), memberChange{
			proposal: client.Proposal{Replace: []string{dead + ":" + by}},
			question: by + " will replace " + dead + ", which will be removed from the cluster permanently, " +
				"and any data stored only there will be lost",
			apply: func(c *client.Client, ctx context.Context) (*client.Change, error) {
				return c.Replace(ctx, dead, by, force)
			},
		}, &o)
	}

	return cmd
}

// changeFlags holds the flags that confirm or preview a change.
type changeFlags struct{ yes, dryRun bool }

func (o *changeFlags) add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&o.yes, "yes", false, "do not prompt for confirmation; required without a terminal")
	cmd.Flags().BoolVar(&o.dryRun, "dry-run", false, "show the plan without applying it")
}

// memberChange describes a membership change: how to preview, confirm and apply it.
type memberChange struct {
	proposal client.Proposal
	question string // confirmation prompt, without final punctuation
	apply    func(*client.Client, context.Context) (*client.Change, error)
	wait     bool
}

// changeMembership previews the change for --dry-run. Otherwise it confirms and applies it.
func (a *app) changeMembership(ctx context.Context, c memberChange, o *changeFlags) error {
	if o.dryRun {
		return a.showPlan(ctx, c.proposal)
	}
	if err := a.confirmChange(ctx, c, o.yes); err != nil {
		return err
	}

	var others []string // addresses to poll once the leaving node has stopped
	if c.wait {
		var err error
		if others, err = a.memberAddresses(ctx); err != nil {
			return err
		}
	}

	result, err := callNode(ctx, a, c.apply)
	if err != nil {
		return addLossDetails(err)
	}
	if c.wait {
		if err := a.awaitRemoval(ctx, result.ID, others, defaultWatchInterval); err != nil {
			return err
		}
		result.State = stateRemoved
	}

	return a.printChange(result)
}

// addLossDetails extends the error of a rejected membership change with the partitions that the
// change would lose or put at risk.
func addLossDetails(err error) error {
	var p *client.Problem
	if errors.As(err, &p) && p.Type == client.ProblemPrecondition {
		for _, line := range describeLoss(p.LostPartitions, p.AtRiskPartitions) {
			err = fmt.Errorf("%w\n  %s", err, line)
		}
	}
	return err
}

// confirmChange shows the plan for a change and prompts for confirmation.
func (a *app) confirmChange(ctx context.Context, c memberChange, yes bool) error {
	if yes || !isTerminal(a.in) || !isTerminal(a.err) {
		return a.confirm(yes, c.question, "show the plan")
	}

	plan, err := a.fetchPlan(ctx, c.proposal)
	if err != nil {
		return err
	}

	toStderr := *a
	toStderr.out = a.err // standard output is reserved for the result
	if err := toStderr.printPlan(plan); err != nil {
		return err
	}
	return promptConfirm(a.in, a.err, c.question)
}

// printChange prints the state and plan of a membership change that has started.
func (a *app) printChange(change *client.Change) error {
	if a.output == outputJSON {
		return a.printJSON(change)
	}
	if err := a.printLine(plain, "%s is %s", change.Node, change.State); err != nil {
		return err
	}
	if a.hasCredentials() {
		defer a.note(
			"Once %s is gone, revoke its certificate (starling cert revoke) and rotate the gossip key "+
				"(starling cluster keys rotate).",
			change.Node)
	}

	return a.printPlan(&change.Plan)
}

// targetNode returns the node named in args. If args is empty, it returns the name of the node at
// the endpoint, of which there must be exactly one.
func (a *app) targetNode(ctx context.Context, args []string) (string, error) {
	if len(args) > 0 {
		return args[0], nil
	}
	if len(a.endpoints()) > 1 {
		return "", usagef("NODE is required when several endpoints are given")
	}

	doc, err := callNode(ctx, a, (*client.Client).Cluster)
	if err != nil {
		return "", err
	}
	if doc.ID == "" {
		return "", notReadyError(doc)
	}
	return doc.Node, nil
}

// notReadyError returns the error for a node whose response has no cluster ID.
func notReadyError(doc *client.Cluster) error {
	if doc.WaitingFor == "" {
		return errors.New("the node has not joined a cluster")
	}
	return fmt.Errorf("the node is not ready: %s", doc.WaitingFor)
}

// completeMember provides shell completion of member names for the first argument.
func completeMember(a *app) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return a.memberNames(cmd.Context()), cobra.ShellCompDirectiveNoFileComp
	}
}
