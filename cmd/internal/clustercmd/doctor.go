package clustercmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/internal/words"
)

// doctorDoc is the JSON output of "starling doctor".
type doctorDoc struct {
	*admin.Health
	// Unreachable maps each member that is up, but whose HTTP address cannot be reached from this
	// machine, to the reason. The nodes cannot detect this themselves.
	Unreachable map[string]string `json:"unreachable"`
	// Checklist is set only with --production.
	Checklist []checklistResult `json:"checklist,omitempty"`

	nodeInfo map[string]*admin.Node // by member name
}

func newDoctorCommand(a *cli.App) *cobra.Command {
	var production bool
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Diagnose problems and suggest how to fix them",
		Long: `Show the version, uptime, clock offset and disk usage of every member, followed by
all health findings. Each finding says what is wrong, since when, how it affects
clients, and what to do. "starling status", the console and the alerts report the
same findings. The severities are:

  critical  clients are affected now
  warning   a fault that the cluster is tolerating, or one that is imminent
  planned   a restart, join or leave is in progress
  note      advice about settings and versions, or why no backup can be taken

STORE is the size of a member's data files. It includes logs and overwritten data, so
it can differ widely between members that hold the same keys.

The command also checks that every member's HTTP address is reachable from this
machine. An unreachable address is only a note, because it may be meant for clients
in another network. With --production, the command also evaluates the checklist in
docs/operate/deploy.md. For that, it needs to reach only one node.

The exit code is 4 if there is any finding other than a note, or if a checklist
item is not met.`,
		Example: `  starling doctor
  starling doctor --production
  starling doctor -o json | jq -r '.findings[] | select(.severity == "critical") | .summary'`,
		Args: cli.ExactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return doctor(cmd.Context(), a, production) },
	}

	cmd.Flags().BoolVar(&production, "production", false, "also verify the production checklist")
	return cmd
}

func doctor(ctx context.Context, a *cli.App, production bool) error {
	doc, err := diagnose(ctx, a)
	if err != nil {
		return err
	}

	if production && len(doc.Nodes) > 0 {
		cluster, err := cli.CallAdmin(ctx, a, (*admin.Client).Cluster)
		if err != nil {
			return err
		}
		doc.Checklist = (&clusterState{doc.Health, cluster, doc.nodeInfo}).evaluateChecklist()
	}

	switch err := printDoctor(a, doc); {
	case err != nil:
		return err
	case !doc.Healthy:
		return cli.ErrUnhealthy
	case slices.ContainsFunc(doc.Checklist, func(p checklistResult) bool { return !p.Met }):
		return cli.ErrNotForProduction
	}

	return nil
}

// diagnose fetches the health findings from one member, and then checks that every live member is
// reachable from this machine. It fetches the settings of the other members through an endpoint.
func diagnose(ctx context.Context, a *cli.App) (*doctorDoc, error) {
	health, err := cli.CallAdmin(ctx, a, fetchHealth)
	if err != nil {
		return nil, err
	}

	c, err := a.DialAdmin(client.Options{Attempts: len(a.Endpoints())})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	var up []admin.Member
	for _, n := range health.Nodes {
		if n.Up {
			up = append(up, admin.Member{Name: n.Name, HTTP: n.HTTP})
		}
	}

	doc := &doctorDoc{Health: health, Unreachable: map[string]string{}, nodeInfo: map[string]*admin.Node{}}
	var mu sync.Mutex
	ctx, cancel := a.WithTimeout(ctx)
	defer cancel()

	direct, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	forEachMember(up, func(_ int, m admin.Member) {
		info, err := c.Node(direct, m.HTTP)
		// A member's name may have a numeric suffix, as in n3-2.
		if err == nil && !strings.HasPrefix(m.Name+"-", info.Name+"-") {
			err = fmt.Errorf("%s responds at that address; check advertise_http", info.Name)
		}
		if err != nil {
			info, _ = c.Node(ctx, admin.Relayed(m.Name)) // The checklist reports a member without settings.
		}

		mu.Lock()
		defer mu.Unlock()

		doc.nodeInfo[m.Name] = info
		if err != nil {
			doc.Unreachable[m.Name] = cli.ErrorText(err)
		}
	})

	return doc, nil
}

func printDoctor(a *cli.App, doc *doctorDoc) error {
	var text cli.Lines
	t := cli.NewTable("NAME", "UP", "VERSION", "UPTIME", "CLOCK", "STORE", "DISK FREE", "HTTP")
	for _, n := range doc.Nodes {
		if reason, ok := doc.Unreachable[n.Name]; ok {
			text.Add(cli.Plain, "note: %s is up, but cannot be reached from this machine at %s: %s",
				n.Name, n.HTTP, reason)
		}

		v := n.Vitals
		if v == nil {
			t.Add(nodeStyle(doc.Findings, n.Name), n.Name, yesNo(n.Up), "?", "?", "?", "?", "?", n.HTTP)
			continue
		}

		free := "?"
		if v.DiskFreeBytes >= 0 {
			free = words.Bytes(v.DiskFreeBytes) + " of " + words.Bytes(v.DiskTotalBytes)
		}

		t.Add(nodeStyle(doc.Findings, n.Name), n.Name, yesNo(n.Up), v.Version, formatDuration(v.UptimeSeconds),
			fmt.Sprintf("%+.3f s", v.ClockOffsetSeconds), words.Bytes(v.DiskUsedBytes), free, n.HTTP)
	}

	for _, f := range doc.Findings {
		text.Add(cli.Plain, "")
		addFinding(&text, f, doc.At.Time)
		addAdvice(&text, f, a.EndpointFlag)
	}

	if doc.Healthy {
		text.Add(cli.Plain, "")
		text.Add(cli.Green, "healthy: %s up, no fault found", words.Count(len(doc.Nodes), "node"))
	}

	addChecklist(&text, doc.Checklist)
	return a.PrintJSONOrLines(doc, append(t.Lines(), text...))
}

var severityStyles = map[admin.Severity]cli.Style{
	admin.Critical: cli.Red,
	admin.Warning:  cli.Amber,
	admin.Planned:  cli.Bold,
}

// nodeStyle returns the style for the most severe finding about the named node. findings must be
// sorted by severity, worst first.
func nodeStyle(findings []admin.Finding, name string) cli.Style {
	for _, f := range findings {
		if f.Concerns(name) {
			return severityStyles[f.Severity]
		}
	}
	return cli.Plain
}

// addFinding appends a line with the finding's summary and the time at which it started.
func addFinding(l *cli.Lines, f admin.Finding, now time.Time) {
	if f.Severity == admin.Note {
		l.Add(cli.Plain, "%s: %s (%s)", f.Severity, f.Summary, f.Name)
		return
	}
	l.Add(severityStyles[f.Severity], "%s: %s (%s since %s, for %s)", f.Severity, f.Summary, f.Name,
		cli.FormatTime(f.Since.Truncate(time.Second)), formatDuration(now.Sub(f.Since.Time).Seconds()))
}

// addAdvice appends a finding's impact and the steps to resolve it. If endpoints were given as
// flags, they are added to the suggested commands that contact a node.
func addAdvice(l *cli.Lines, f admin.Finding, endpoints []string) {
	l.Add(cli.Plain, "  %s", f.Impact)
	for _, step := range f.Steps {
		l.Add(cli.Plain, "  - %s", step.Text)
		if len(endpoints) > 0 && strings.HasPrefix(step.Command, "starling ") &&
			!strings.HasPrefix(step.Command, "starling serve ") {
			step.Command += " --endpoint " + words.ShellQuote(strings.Join(endpoints, ","))
		}
		if step.Command != "" {
			l.Add(cli.Bold, "      %s", step.Command)
		}
	}

	if f.Runbook != "" {
		l.Add(cli.Plain, "  Runbook: %s", f.Runbook)
	}
}
