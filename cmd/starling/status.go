package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

const (
	// stateRemoved is that of members that have left for good: that they do
	// not answer is as it should be.
	stateRemoved = "removed"
	// breakerOpen: the asked node sends a member no requests.
	breakerOpen = "open"
)

// statusDoc is the JSON of status.
type statusDoc struct {
	ClusterID  string           `json:"cluster_id"`
	MapHash    string           `json:"map_hash"`
	Partitions int              `json:"partitions"`
	Replicas   int              `json:"replicas"`
	SeenBy     string           `json:"seen_by"`
	Healthy    bool             `json:"healthy"`
	At         client.Time      `json:"at"`
	Findings   []client.Finding `json:"findings"`
	// Settled: the asked node sends requests to every member, and no data moves.
	Settled bool `json:"settled"`
	// Convergence is without its pairs; nil where the node could not say.
	Convergence *client.Convergence `json:"convergence,omitempty"`
	Members     []statusMember      `json:"members"`

	cluster *client.Cluster
}

// statusMember is a member with what is not known of it: that is zero.
type statusMember struct {
	Name      string           `json:"name"`
	ID        string           `json:"id"`
	State     string           `json:"state"`
	Alive     bool             `json:"alive"`
	HTTP      string           `json:"http"`
	RPC       string           `json:"rpc"`
	Gossip    string           `json:"gossip"`
	Zone      string           `json:"zone"`
	Weight    int              `json:"weight"`
	Settled   int              `json:"settled"`
	Pending   int              `json:"pending"`
	Answered  bool             `json:"answered"`
	Hints     int64            `json:"hints"`
	HintBytes int64            `json:"hint_bytes"`
	Draining  bool             `json:"draining"`
	Transfer  *client.Transfer `json:"transfer"`
	Leaving   string           `json:"leaving"`
	*client.Peer
	// OwnedPercent is the member's part of all replicas of all partitions;
	// those of all members add up to 100.
	OwnedPercent float64 `json:"owned_percent"`
}

func newStatusMember(m *client.Member) statusMember {
	s := statusMember{
		Name: m.Name, ID: m.ID, State: m.State, Alive: m.Alive, HTTP: m.HTTP, RPC: m.RPC, Gossip: m.Gossip, Zone: m.Zone, Weight: m.Weight,
		Settled: m.Settled, Pending: m.Pending, Answered: m.Answered, Hints: m.Hints, Draining: m.Draining != nil && *m.Draining,
		Transfer: m.Transfer, Leaving: m.Leaving, Peer: m.Peer,
	}
	if m.HintBytes != nil {
		s.HintBytes = *m.HintBytes
	}
	return s
}

func newStatusCommand(a *app) *cobra.Command {
	var watch, removed bool
	o := watchOptions{pause: watchPause}
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the members of the cluster and whether it is healthy",
		Long: `Show one line for each member: its state; whether any member reaches it (ALIVE);
whether the node that was asked sends it requests (BREAKER closed), tries it again
(half_open) or sends it none (open); how many partitions it owns, and its share of
all replicas (OWNED%); partitions that are still being copied to it (PENDING); and
the hints that it holds for others (? if unknown).

Below are the findings, worst first: what is wrong, since when, what it means for
clients, and what to do. They are the same as in starling doctor, the console and
the alerts. The last lines say when the data on disk was last verified and whether
the replicas are proven equal; starling scrub status and starling convergence have
the details.

The exit code is 4 if there is a finding that is not a note: a fault, or a restart,
join or leave that is not over.

With --watch the table is refreshed, with what has changed and a progress bar for
each member that receives or hands over data, until Ctrl-C, until --timeout if
given, or with --until-settled until nothing moves. The exit code is then 0, or 1
if data still moved at the end of --until-settled. Without a terminal a block is
printed whenever something has changed; a JSON document at every refresh.`,
		Example: `  starling status
  starling status --watch
  starling status --watch --until-settled --timeout 1h
  starling status -o json | jq '.members[] | select(.alive | not) | .name'
  until starling status >/dev/null; do sleep 1; done`,
		Args: exactly(),
	}
	f := cmd.Flags()
	f.BoolVar(&removed, "removed", false, "also list the members that were removed")
	f.BoolVar(&watch, "watch", false, "refresh the status until interrupted")
	f.DurationVar(&o.pause, "interval", o.pause, "time between refreshes, with --watch")
	f.BoolVar(&o.untilSettled, "until-settled", false, "end when no member joins, leaves or receives data, with --watch")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case watch && o.pause < leastWatchPause:
			return usagef("--interval %v: %v or more is allowed", o.pause, leastWatchPause)
		case watch && removed:
			return usagef("--removed is not for --watch, which says when a member is removed")
		case watch:
			return a.watchStatus(cmd.Context(), o)
		case f.Changed("interval") || o.untilSettled:
			return usagef("--interval and --until-settled are for --watch")
		}
		return a.showStatus(cmd.Context(), removed)
	}
	return cmd
}

func (a *app) showStatus(ctx context.Context, removed bool) error {
	s, err := ask(ctx, a, askStatus)
	if err != nil {
		return err
	}
	for _, m := range byName(s.cluster.Members) {
		if removed && m.State == stateRemoved {
			s.Members = append(s.Members, newStatusMember(&m))
		}
	}
	convergence, unknown := a.convergence(ctx, s.cluster)
	s.Convergence = convergence
	if err := errors.Join(a.printStatus(&s), a.printLeaving(&s), a.printConverged(convergence, unknown)); err != nil {
		return err
	}
	if !s.Healthy {
		return errUnhealthy
	}
	return nil
}

// convergence asks a node that has joined for its summary; unknown is why
// there is none.
func (a *app) convergence(ctx context.Context, cluster *client.Cluster) (_ *client.Convergence, unknown error) {
	if cluster.ID == "" {
		return nil, nil
	}
	return ask(ctx, a, func(c *client.Client, ctx context.Context) (*client.Convergence, error) {
		return c.Convergence(ctx, client.NoPairs)
	})
}

// printLeaving says what members that leave wait for.
func (a *app) printLeaving(s *statusDoc) error {
	if a.output == outputJSON {
		return nil
	}
	for _, m := range s.Members {
		if m.State != stateLeaving {
			continue
		}
		if err := a.printLine(amber, "%s leaves: %s", m.Name, leavingText(m.Leaving, m.Settled)); err != nil {
			return err
		}
	}
	return nil
}

// printConverged prints the last lines: the age of the scrub, and whether the replicas are equal.
func (a *app) printConverged(doc *client.Convergence, unknown error) error {
	switch {
	case a.output == outputJSON:
		return nil
	case unknown != nil:
		return a.printLine(amber, "convergence not known: %s", message(unknown))
	case doc == nil:
		return nil
	}
	line := green
	if !doc.Converged {
		line = amber
	}
	return errors.Join(a.printLine(plain, "%s", verifiedText(doc)), a.printLine(line, "%s", convergenceText(doc)))
}

// askStatus asks a node for its judgement and its members.
func askStatus(c *client.Client, ctx context.Context) (statusDoc, error) {
	health, err := c.Health(ctx)
	if err != nil {
		return statusDoc{}, err
	}
	doc, err := c.Cluster(ctx)
	if err != nil {
		return statusDoc{}, err
	}
	return statusOf(doc, health), nil
}

func statusOf(doc *client.Cluster, health *client.Health) statusDoc {
	members := remaining(doc.Members)
	s := statusDoc{
		ClusterID: doc.ID, MapHash: doc.MapHash, Partitions: doc.Partitions, Replicas: doc.Replicas, SeenBy: doc.Node,
		Healthy: health.Healthy, At: health.At, Findings: health.Findings, Settled: settled(doc),
		Members: make([]statusMember, len(members)), cluster: doc,
	}
	total, sum := 0, 0
	for _, m := range members {
		total += m.Settled
	}
	for i, m := range members {
		s.Members[i] = newStatusMember(&m)
		if total > 0 {
			before := tenths(sum, total)
			sum += m.Settled
			s.Members[i].OwnedPercent = float64(tenths(sum, total)-before) / 10
		}
		s.Members[i].Alive = health.Up(m.Name)
		s.Settled = s.Settled && m.Alive && health.Up(m.Name) && breakerOf(m.Peer) != breakerOpen
	}
	return s
}

// tenths is how many tenths of a percent n is of all, rounded. The differences of
// growing sums add up to what the whole is, as rounded parts do not.
func tenths(n, all int) int { return (2000*n + all) / (2 * all) }

// byName sorts members.
func byName(members []client.Member) []client.Member {
	return slices.SortedFunc(slices.Values(members), func(a, b client.Member) int { return strings.Compare(a.Name, b.Name) })
}

// breakerOf is how a member looks from the asked node; empty for that itself.
func breakerOf(p *client.Peer) string {
	if p == nil {
		return ""
	}
	return p.Breaker
}

func (a *app) printStatus(s *statusDoc) error {
	if a.output == outputJSON {
		return a.printJSON(s)
	}
	t := newTable("NAME", "STATE", "ALIVE", "BREAKER", "OWNED", "OWNED%", "PENDING", "HINTS", "ZONE", "HTTP")
	for _, m := range s.Members {
		line := styleOf(s.Findings, m.Name)
		state, hints := m.State, "?"
		if m.Draining {
			state += ",draining"
		}
		if m.Answered {
			hints = strconv.FormatInt(m.Hints, 10)
		}
		t.add(line, m.Name, state, yesNo(m.Alive), dash(breakerOf(m.Peer)), strconv.Itoa(m.Settled), fmt.Sprintf("%.1f", m.OwnedPercent),
			strconv.Itoa(m.Pending), hints, dash(m.Zone), m.HTTP)
	}
	if err := a.printTable(t); err != nil {
		return err
	}
	var text lines
	if s.Healthy {
		text.add(green, "healthy: %s, %s each", words.Count(s.Partitions, "partition"), words.Count(s.Replicas, "replica"))
	}
	for _, f := range s.Findings {
		if text.finding(f, s.At.Time); f.Severity != client.Note {
			text.advice(f, a.endpointFlag)
		}
	}
	return a.printLines(text)
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "NO"
}

// dash stands for what is empty: an empty cell would look like a mistake.
func dash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}
