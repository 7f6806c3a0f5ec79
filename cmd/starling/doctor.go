package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

// doctorDoc is the JSON output of "starling doctor".
type doctorDoc struct {
	*client.Health
	// Unreachable maps each member that is up, but whose HTTP address cannot be reached from this
	// machine, to the reason. The nodes cannot detect this themselves.
	Unreachable map[string]string `json:"unreachable"`
	// Checklist is set only with --production.
	Checklist []checklistResult `json:"checklist,omitempty"`

	nodeInfo map[string]*client.Node // by member name
}

func newDoctorCommand(a *app) *cobra.Command {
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
  note      advice about settings and versions

The command also checks that every member's HTTP address is reachable from this
machine. An unreachable address is only a note, because it may be meant for clients
in another network. With --production, the command also evaluates the checklist in
docs/how-to/deploy.md. For that, it needs to reach only one node.

The exit code is 4 if there is any finding other than a note, or if a checklist
item is not met.`,
		Example: `  starling doctor
  starling doctor --production
  starling doctor -o json | jq -r '.findings[] | select(.severity == "critical") | .summary'`,
		Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.doctor(cmd.Context(), production) },
	}

	cmd.Flags().BoolVar(&production, "production", false, "also verify the production checklist")
	return cmd
}

func (a *app) doctor(ctx context.Context, production bool) error {
	doc, err := a.diagnose(ctx)
	if err != nil {
		return err
	}

	if production && len(doc.Nodes) > 0 {
		cluster, err := callNode(ctx, a, (*client.Client).Cluster)
		if err != nil {
			return err
		}
		doc.Checklist = (&clusterState{doc.Health, cluster, doc.nodeInfo}).evaluateChecklist()
	}

	switch err := a.printDoctor(doc); {
	case err != nil:
		return err
	case !doc.Healthy:
		return errUnhealthy
	case slices.ContainsFunc(doc.Checklist, func(p checklistResult) bool { return !p.Met }):
		return errNotForProduction
	}

	return nil
}

// diagnose fetches the health findings from one member, and then checks that every live member is
// reachable from this machine. It fetches the settings of the other members through an endpoint.
func (a *app) diagnose(ctx context.Context) (*doctorDoc, error) {
	health, err := callNode(ctx, a, (*client.Client).Health)
	if err != nil {
		return nil, err
	}

	c, err := a.dial(client.Options{Attempts: len(a.endpoints())})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	var up []client.Member
	for _, n := range health.Nodes {
		if n.Up {
			up = append(up, client.Member{Name: n.Name, HTTP: n.HTTP})
		}
	}

	doc := &doctorDoc{Health: health, Unreachable: map[string]string{}, nodeInfo: map[string]*client.Node{}}
	var mu sync.Mutex
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()

	direct, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	forEachMember(up, func(_ int, m client.Member) {
		info, err := c.Node(direct, m.HTTP)
		// A member's name may have a numeric suffix, as in n3-2.
		if err == nil && !strings.HasPrefix(m.Name+"-", info.Name+"-") {
			err = fmt.Errorf("%s responds at that address; check advertise_http", info.Name)
		}
		if err != nil {
			info, _ = c.Node(ctx, client.Relayed(m.Name)) // The checklist reports a member without settings.
		}

		mu.Lock()
		defer mu.Unlock()

		doc.nodeInfo[m.Name] = info
		if err != nil {
			doc.Unreachable[m.Name] = errorText(err)
		}
	})

	return doc, nil
}

func (a *app) printDoctor(doc *doctorDoc) error {
	if a.output == outputJSON {
		return a.printJSON(doc)
	}

	var text lines
	t := newTable("NAME", "UP", "VERSION", "UPTIME", "CLOCK", "STORE", "DISK FREE", "HTTP")
	for _, n := range doc.Nodes {
		if reason, ok := doc.Unreachable[n.Name]; ok {
			text.add(plain, "note: %s is up, but cannot be reached from this machine at %s: %s", n.Name, n.HTTP, reason)
		}

		v := n.Vitals
		if v == nil {
			t.add(nodeStyle(doc.Findings, n.Name), n.Name, yesNo(n.Up), "?", "?", "?", "?", "?", n.HTTP)
			continue
		}

		free := "?"
		if v.DiskFreeBytes >= 0 {
			free = words.Bytes(v.DiskFreeBytes) + " of " + words.Bytes(v.DiskTotalBytes)
		}

		t.add(nodeStyle(doc.Findings, n.Name), n.Name, yesNo(n.Up), v.Version, formatDuration(v.UptimeSeconds),
			fmt.Sprintf("%+.3f s", v.ClockOffsetSeconds), words.Bytes(v.DiskUsedBytes), free, n.HTTP)
	}

	for _, f := range doc.Findings {
		text.add(plain, "")
		text.addFinding(f, doc.At.Time)
		text.addAdvice(f, a.endpointFlag)
	}

	if doc.Healthy {
		text.add(plain, "")
		text.add(green, "healthy: %s up, no fault found", words.Count(len(doc.Nodes), "node"))
	}

	text.addChecklist(doc.Checklist)
	if err := a.printTable(t); err != nil {
		return err
	}
	return a.printLines(text)
}

var severityStyles = map[client.Severity]style{client.Critical: red, client.Warning: amber, client.Planned: bold}

// nodeStyle returns the style for the most severe finding about the named node. findings must be
// sorted by severity, worst first.
func nodeStyle(findings []client.Finding, name string) style {
	for _, f := range findings {
		if f.Concerns(name) {
			return severityStyles[f.Severity]
		}
	}
	return plain
}

// addFinding appends a line with the finding's summary and the time at which it started.
func (l *lines) addFinding(f client.Finding, now time.Time) {
	if f.Severity == client.Note {
		l.add(plain, "%s: %s (%s)", f.Severity, f.Summary, f.Name)
		return
	}
	l.add(severityStyles[f.Severity], "%s: %s (%s since %s, for %s)", f.Severity, f.Summary, f.Name,
		formatTime(f.Since.Truncate(time.Second)), formatDuration(now.Sub(f.Since.Time).Seconds()))
}

// addAdvice appends a finding's impact and the steps to resolve it. If endpoints were given as
// flags, they are added to the suggested commands that contact a node.
func (l *lines) addAdvice(f client.Finding, endpoints []string) {
	l.add(plain, "  %s", f.Impact)
	for _, step := range f.Steps {
		l.add(plain, "  - %s", step.Text)
		if len(endpoints) > 0 && strings.HasPrefix(step.Command, "starling ") &&
			!strings.HasPrefix(step.Command, "starling serve ") {
			step.Command += " --endpoint " + words.ShellQuote(strings.Join(endpoints, ","))
		}
		if step.Command != "" {
			l.add(bold, "      %s", step.Command)
		}
	}

	if f.Runbook != "" {
		l.add(plain, "  Runbook: %s", f.Runbook)
	}
}
