package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"starling/client"
	"starling/internal/words"
)

// doctorDoc is the JSON of doctor.
type doctorDoc struct {
	*client.Health
	// Unreachable has the members that are up, but that this machine cannot ask at their
	// HTTP address, each with the reason. No node can know that.
	Unreachable map[string]string `json:"unreachable"`
	// Checklist is there with --production.
	Checklist []pointDoc `json:"checklist,omitempty"`

	answers map[string]*client.Node // by name
}

func newDoctorCommand(a *app) *cobra.Command {
	var production bool
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Say what is wrong, since when, and what to do",
		Long: `Show the version, uptime, clock and disk of every member, and all findings in
full: what is wrong, since when, what it means for clients, and what to do. They
are the same as in starling status, the console and the alerts. The severities:

  critical   clients feel it now
  warning    a fault that the cluster works around, or that is about to happen
  planned    a restart, a join or a leave is not over yet
  note       advice about settings and versions

It also tries the HTTP address of every member from this machine.

With --production it goes through the checklist of docs/deploy.md as well.

The exit code is 4 if there is a finding that is not a note, or a point of the
checklist that is not met.`,
		Example: `  starling doctor
  starling doctor --production
  starling doctor -o json | jq -r '.findings[] | select(.severity == "critical") | .summary'`,
		Args: exactly(),
		RunE: func(cmd *cobra.Command, _ []string) error { return a.doctor(cmd.Context(), production) },
	}
	cmd.Flags().BoolVar(&production, "production", false, "also verify the production checklist")
	return cmd
}

func (a *app) doctor(ctx context.Context, production bool) error {
	doc, err := a.examine(ctx)
	if err != nil {
		return err
	}
	if production && len(doc.Nodes) > 0 {
		cluster, err := ask(ctx, a, (*client.Client).Cluster)
		if err != nil {
			return err
		}
		doc.Checklist = (&evidence{doc.Health, cluster, doc.answers}).verify()
	}
	switch err := a.printDoctor(doc); {
	case err != nil:
		return err
	case !doc.Healthy:
		return errUnhealthy
	case slices.ContainsFunc(doc.Checklist, func(p pointDoc) bool { return !p.Met }):
		return errNotForProduction
	}
	return nil
}

// examine asks one member for its judgement, and tries to reach all that are up.
func (a *app) examine(ctx context.Context) (*doctorDoc, error) {
	health, err := ask(ctx, a, (*client.Client).Health)
	if err != nil {
		return nil, err
	}
	var up []client.Member
	for _, n := range health.Nodes {
		if n.Up {
			up = append(up, client.Member{Name: n.Name, HTTP: n.HTTP})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	answers, err := askMembers(ctx, a, up, (*client.Client).Node)
	doc := &doctorDoc{Health: health, Unreachable: map[string]string{}, answers: map[string]*client.Node{}}
	for _, answer := range answers {
		switch m := answer.member; {
		case answer.err != nil:
			doc.Unreachable[m.Name] = message(answer.err)
		case !strings.HasPrefix(m.Name+"-", answer.doc.Name+"-"): // a member's name may have been given a number
			doc.Unreachable[m.Name] = answer.doc.Name + " answers there; check advertise_http"
		default:
			doc.answers[m.Name] = answer.doc
		}
	}
	return doc, err
}

func (a *app) printDoctor(doc *doctorDoc) error {
	if a.output == outputJSON {
		return a.printJSON(doc)
	}
	var text lines
	t := newTable("NAME", "UP", "VERSION", "UPTIME", "CLOCK", "STORE", "DISK FREE", "HTTP")
	for _, n := range doc.Nodes {
		if why, ok := doc.Unreachable[n.Name]; ok {
			text.add(amber, "%s is up, but cannot be asked from here at %s: %s", n.Name, n.HTTP, why)
		}
		v := n.Vitals
		if v == nil {
			t.add(styleOf(doc.Findings, n.Name), n.Name, yesNo(n.Up), "?", "?", "?", "?", "?", n.HTTP)
			continue
		}
		free := "?"
		if v.DiskFreeBytes >= 0 {
			free = words.Bytes(v.DiskFreeBytes) + " of " + words.Bytes(v.DiskTotalBytes)
		}
		t.add(styleOf(doc.Findings, n.Name), n.Name, yesNo(n.Up), v.Version, durationText(v.UptimeSeconds),
			fmt.Sprintf("%+.3f s", v.ClockOffsetSeconds), words.Bytes(v.DiskUsedBytes), free, n.HTTP)
	}
	for _, f := range doc.Findings {
		text.add(plain, "")
		text.finding(f, doc.At.Time)
		text.advice(f, a.endpointFlag)
	}
	if doc.Healthy {
		text.add(plain, "")
		text.add(green, "healthy: %s up, no fault found", words.Count(len(doc.Nodes), "node"))
	}
	text.checklist(doc.Checklist)
	if err := a.printTable(t); err != nil {
		return err
	}
	return a.printLines(text)
}

var severityStyles = map[client.Severity]style{client.Critical: red, client.Warning: amber, client.Planned: bold}

// styleOf is that of the worst finding about a node.
func styleOf(findings []client.Finding, name string) style {
	for _, f := range findings {
		if f.About(name) {
			return severityStyles[f.Severity]
		}
	}
	return plain
}

// finding adds the line that says what is wrong, and since when.
func (l *lines) finding(f client.Finding, now time.Time) {
	if f.Severity == client.Note {
		l.add(plain, "%s: %s (%s)", f.Severity, f.Summary, f.Name)
		return
	}
	l.add(severityStyles[f.Severity], "%s: %s (%s since %s, for %s)", f.Severity, f.Summary, f.Name,
		formatTime(f.Since.Truncate(time.Second)), durationText(now.Sub(f.Since.Time).Seconds()))
}

// advice adds what a finding means, and what to do about it. Commands that ask a node get
// the endpoints that were given as flags.
func (l *lines) advice(f client.Finding, endpoints []string) {
	l.add(plain, "  %s", f.Impact)
	for _, step := range f.Steps {
		l.add(plain, "  - %s", step.Text)
		if len(endpoints) > 0 && strings.HasPrefix(step.Command, "starling ") && !strings.HasPrefix(step.Command, "starling serve ") {
			step.Command += " --endpoint " + words.Shell(strings.Join(endpoints, ","))
		}
		if step.Command != "" {
			l.add(bold, "      %s", step.Command)
		}
	}
	if f.Runbook != "" {
		l.add(plain, "  Runbook: %s", f.Runbook)
	}
}
