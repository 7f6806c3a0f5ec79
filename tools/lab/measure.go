package lab

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"starling/client"
	"starling/internal/sleep"
	"starling/tools/fault"
	"starling/tools/load"
)

const (
	// goal is the part of the requests that succeed, in percent.
	goal = 99.9

	maxRuns       = 3
	settlesWithin = 2 * time.Minute
)

// FaultOptions say under which load a fault is made, and for how long.
type FaultOptions struct {
	// Node is struck; the first is 1. Requests go through all others.
	Node int
	// Load is what clients do. Its endpoints and its bucket are of no account.
	Load load.ClientOptions
	// Onset is the time from the fault on in which requests may fail.
	Onset time.Duration
	// Healthy is the time before the fault, During that from the onset's end on, and After
	// that once it is repaired. Each is longer where Requests have not been answered by then.
	Healthy, During, After time.Duration
	Requests               int64
}

// FaultResult is what clients noticed of one fault.
type FaultResult struct {
	Kind    fault.Kind
	Windows []Window
	// Check is that of every acknowledged put at all its owners, which took Settled from
	// the end of the load on.
	Check   load.Check
	Settled time.Duration
	// Named is how long it took, once the fault acted, until all other nodes had its finding.
	Named time.Duration
	// Standstills of other nodes make it more than one fault.
	Standstills int
	// Failures are the first requests that failed.
	Failures []string
	// Missed are the goals that were not reached.
	Missed []string
}

// Window is a time that was measured.
type Window struct {
	load.Window
	load.Summary
	// Free: requests may fail.
	Free bool
}

// Measure strikes a node of a healthy cluster and repairs it. Where too many requests failed
// while another node stood still, because the machine was too busy, that was no single
// fault, and it is made again, [maxRuns] times in all. Nothing excuses a lost write.
func Measure(ctx context.Context, c *Cluster, e Experiment, o FaultOptions) (FaultResult, error) {
	for run := 1; ; run++ {
		r, err := measure(ctx, c, e, o)
		if err != nil {
			return r, fmt.Errorf("%s: %w", e.Kind, err)
		}
		if len(r.Missed) == 0 || len(r.Check.Findings) > 0 || r.Standstills == 0 || run == maxRuns {
			return r, nil
		}
		Say("%s: once more, for other nodes stood still %d times meanwhile: %q", e.Kind, r.Standstills, r.Missed)
	}
}

func measure(ctx context.Context, c *Cluster, e Experiment, o FaultOptions) (r FaultResult, err error) {
	s := e.steps(victim{c, o.Node})
	if s.tidy != nil {
		defer func() { err = errors.Join(err, s.tidy(context.WithoutCancel(ctx))) }()
	}
	if s.prepare != nil {
		if err := s.prepare(ctx); err != nil {
			return r, err
		}
	}
	if err := settle(ctx, settlesWithin, func(ctx context.Context) error { return Healthy(ctx, c.Endpoints) }); err != nil {
		return r, err
	}
	others := slices.Delete(slices.Clone(c.Endpoints), o.Node-1, o.Node)
	o.Load.Endpoints = others
	o.Load.Bucket = fmt.Sprintf("fault-%s-%d", e.Kind, time.Now().UnixNano()) // that nobody has written to
	clients, err := load.NewClients(o.Load)
	if err != nil {
		return r, err
	}
	defer clients.Close()
	if err := clients.Fill(ctx); err != nil {
		return r, err
	}
	before, err := standstills(ctx, others)
	if err != nil {
		return r, err
	}
	var windows []Window
	var named time.Duration
	s.strike = inTurn(s.strike, func(ctx context.Context) error {
		defer func(acts time.Time) { named = time.Since(acts) }(time.Now())
		return awaitFinding(ctx, others, e.Finding, fmt.Sprint("n", o.Node))
	})
	err = clients.While(ctx, func() error {
		windows, err = strike(ctx, clients, s, o)
		return err
	})
	if err != nil {
		return r, errors.Join(err, fmt.Errorf("failed requests: %q", clients.Failures()))
	}
	after, err := standstills(ctx, others)
	if err != nil {
		return r, err
	}
	r = FaultResult{Kind: e.Kind, Named: named, Failures: clients.Failures(), Standstills: after - before}
	trace := clients.Trace()
	for _, w := range windows {
		w.Summary = trace.Summarize(w.Window)
		r.Windows = append(r.Windows, w)
	}
	ended := time.Now()
	verifying, cancel := context.WithTimeout(ctx, settlesWithin)
	defer cancel()
	r.Check, err = AwaitWrites(verifying, clients, settlesWithin, 50*time.Millisecond)
	r.Settled = time.Since(ended)
	r.Missed = r.judge()
	return r, err
}

// AwaitWrites repeats [load.Clients.Verify], with a pause in between, until every owner has every
// acknowledged put or the time limit has passed. The limit does not interrupt a verification, but ctx
// does. AwaitWrites returns the last complete check. Its findings are not an error.
func AwaitWrites(ctx context.Context, clients *load.Clients, limit, pause time.Duration) (last load.Check, err error) {
	errLacking := errors.New("an owner lacks acknowledged puts")
	retrying, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("not within %v", limit))
	defer cancel()
	err = Until(retrying, pause, func(context.Context) error {
		check, err := clients.Verify(ctx)
		if err != nil {
			return err
		}
		if last = check; len(check.Findings) > 0 {
			return errLacking
		}
		return nil
	})
	if errors.Is(err, errLacking) {
		return last, nil
	}
	return last, err
}

// strike makes a fault and repairs it, while clients are served.
func strike(ctx context.Context, clients *load.Clients, s steps, o FaultOptions) ([]Window, error) {
	// pass waits for a time and for enough requests.
	pass := func(d time.Duration) error {
		enough := clients.Done() + o.Requests
		err := sleep.For(ctx, d)
		for err == nil && clients.Done() < enough {
			err = sleep.For(ctx, 50*time.Millisecond)
		}
		return err
	}
	begun := time.Now()
	if err := pass(o.Healthy); err != nil {
		return nil, err
	}
	struck := time.Now()
	if err := s.strike(ctx); err != nil {
		return nil, err
	}
	// What takes long to strike is measured after that, too.
	if err := errors.Join(sleep.For(ctx, time.Until(struck.Add(o.Onset))), pass(o.During)); err != nil {
		return nil, err
	}
	clients.FreshKeys() // what was written during the fault is not hidden by later puts
	repaired := time.Now()
	if err := s.repair(ctx); err != nil {
		return nil, err
	}
	if err := pass(o.After); err != nil {
		return nil, err
	}
	return []Window{
		{Window: load.Window{Name: "healthy", From: begun, Till: struck}},
		{Window: load.Window{Name: "onset", From: struck, Till: struck.Add(o.Onset)}, Free: true},
		{Window: load.Window{Name: "then", From: struck.Add(o.Onset), Till: repaired}},
		{Window: load.Window{Name: "repaired", From: repaired, Till: time.Now()}},
	}, nil
}

// awaitFinding waits until each of the nodes at these endpoints has a finding about a node.
func awaitFinding(ctx context.Context, endpoints []string, name, node string) error {
	ctx, cancel := context.WithTimeout(ctx, settlesWithin)
	defer cancel()
	return Until(ctx, 500*time.Millisecond, func(ctx context.Context) error {
		for _, endpoint := range endpoints {
			var h client.Health
			if err := GetJSON(ctx, endpoint+"/v1/health", &h); err != nil {
				return err
			}
			if !slices.ContainsFunc(h.Findings, func(f client.Finding) bool { return f.Name == name && f.Concerns(node) }) {
				return fmt.Errorf("%s does not find %s about %s, but %v", h.Node, name, node, h.Findings)
			}
		}
		return nil
	})
}

// standstills counts how often the processes of these nodes stood still.
func standstills(ctx context.Context, endpoints []string) (n int, err error) {
	for _, endpoint := range endpoints {
		m, err := Scrape(ctx, endpoint)
		if err != nil {
			return 0, err
		}
		n += int(m.Sum("starling_standstills_total"))
	}
	return n, nil
}

// settle tries until there is no error. When time runs out it gives the last one.
func settle(ctx context.Context, within time.Duration, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, within, fmt.Errorf("not within %v", within))
	defer cancel()
	return Until(ctx, 50*time.Millisecond, try)
}

func (r *FaultResult) judge() (missed []string) {
	for _, w := range r.Windows {
		// In a short window one failure is more than a thousandth.
		if !w.Free && w.Failed > 1 && w.SuccessPercent() < goal {
			missed = append(missed, fmt.Sprintf("%s, %s: %.3f %% succeeded, wanted %.1f %%", r.Kind, w.Name, w.SuccessPercent(), goal))
		}
	}
	if n := len(r.Check.Findings); n > 0 {
		missed = append(missed, fmt.Sprintf("%s: %d copies lack acknowledged puts, the first: %v", r.Kind, n, r.Check.Findings[0]))
	}
	return missed
}

// Healthy is nil if each of these nodes is ready, sees all others, and keeps nothing for them.
func Healthy(ctx context.Context, endpoints []string) error {
	for _, endpoint := range endpoints {
		if _, err := Do(ctx, http.MethodGet, endpoint+"/readyz", ""); err != nil {
			return err
		}
		doc, err := View(ctx, endpoint)
		if err != nil {
			return err
		}
		for _, m := range doc.Members {
			if m.State == "removed" {
				continue
			}
			if m.Peer != nil && m.Name != doc.Node && !m.Usable {
				return fmt.Errorf("%s does not call %s", doc.Node, m.Name)
			}
			if !m.Alive || m.Pending > 0 || m.Hints > 0 {
				return fmt.Errorf("%s sees %s alive: %v, with %d partitions pending and %d hints", doc.Node, m.Name, m.Alive, m.Pending, m.Hints)
			}
		}
	}
	return nil
}
