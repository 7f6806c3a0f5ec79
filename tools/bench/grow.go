package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"starling/internal/sleep"
	"starling/tools/lab"
	"starling/tools/load"
)

// The goals.
const (
	goalRefused      = 0.1 // percent of requests answered 503, at most
	goalTransferring = 0.7 // of the throughput before, while partitions move
	leastShare       = 0.7 // of an even share, the ring's bounds
	mostShare        = 1.1
	checkWithin      = 30 * time.Second
)

// grower changes the members of a cluster under a constant load of gets and puts, and says
// what clients noticed.
//
// Every value is one of its own, every client is the only writer of its keys, and all requests
// ask for a quorum of owners (sloppy=false). So every get tells whether it misses a write that
// was acknowledged before it began, and in the end every acknowledged write is looked for.
type grower struct {
	*bench
	todo                          string
	steadily, patience            time.Duration
	turnsWanted                   int
	connections, keys, valueBytes int

	clients *load.Clients
	windows []window
	nodes   int // that there are
}

// window is a time that is measured. What it is held against is the last steady one.
type window struct {
	load.Window
	steady bool
	// mishaps: processes were killed, so that requests may fail otherwise than
	// with 503.
	mishaps bool
	// turn: one of several windows of the same kind, whose median is judged.
	turn bool
	// paired, where it is set, has windows of this one.
	paired *pairs
}

func grow(b *bench, f *flag.FlagSet) func(context.Context) error {
	g := grower{bench: b}
	f.StringVar(&g.todo, "phases", "grow,turns,shrink,replace,three", "what to do, in this order")
	f.DurationVar(&g.steadily, "steady", 10*time.Second, "time measured while nothing changes")
	f.DurationVar(&g.patience, "patience", 10*time.Minute, "the longest that a change may take")
	f.IntVar(&g.turnsWanted, "turns", 5, "turns, or pairs of windows, with and without a transfer; 0: none")
	f.IntVar(&g.connections, "connections", 16, "requests under way at once")
	f.IntVar(&g.keys, "keys", 100_000, "keys in all")
	f.IntVar(&g.valueBytes, "value-bytes", 1024, "bytes of a value")
	return g.run
}

func (g *grower) run(ctx context.Context) error {
	known := map[string]func(context.Context) error{
		"grow": g.grow, "turns": g.turns, "shrink": g.shrink, "replace": g.replace, "three": g.three,
	}
	names := strings.Split(g.todo, ",")
	for _, name := range names {
		if known[name] == nil {
			return fmt.Errorf("phase %q: grow, turns, shrink, replace and three are there", name)
		}
	}
	g.nodes = 3
	if err := g.up(ctx, g.nodes, durability("sync"), "STARLING_REPLICAS=3"); err != nil {
		return err
	}
	var all []string // nodes that do not exist refuse connections, and the next one is asked
	for i := range maxNodes {
		all = append(all, g.endpoint(i+1))
	}
	var err error
	g.clients, err = load.NewClients(load.ClientOptions{
		Endpoints: all, Bucket: "grow", Clients: g.connections, KeysEach: max(1, g.keys/g.connections), ValueBytes: g.valueBytes,
		Strict: true, Seed: 1, Timeout: 5 * time.Second,
	})
	if err != nil {
		return err
	}
	defer g.clients.Close()
	lab.Logf("writing %d keys of %d bytes", g.keys, g.valueBytes)
	if err := g.clients.Fill(ctx); err != nil {
		return err
	}
	defer g.judge()
	for _, name := range names {
		if err := g.clients.While(ctx, func() error { return known[name](ctx) }); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if err := g.check(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// steady measures a time in which nothing changes.
func (g *grower) steady(ctx context.Context, name string) error {
	g.clients.GoHome()
	if err := sleep.For(ctx, 2*time.Second); err != nil {
		return err
	}
	from := time.Now()
	lab.Logf("%s: %v without a change", name, g.steadily)
	if err := sleep.For(ctx, g.steadily); err != nil {
		return err
	}
	g.windows = append(g.windows, window{Window: load.Window{Name: name, From: from, Till: time.Now()}, steady: true})
	return nil
}

// change measures the time until a change is done.
func (g *grower) change(ctx context.Context, name string, mishaps bool, f func(context.Context) error) error {
	lab.Logf("%s", name)
	from := time.Now()
	ctx, cancel := context.WithTimeout(ctx, g.patience)
	defer cancel()
	err := f(ctx)
	g.windows = append(g.windows, window{Window: load.Window{Name: name, From: from, Till: time.Now()}, mishaps: mishaps})
	if err != nil {
		return err
	}
	g.tell("%s: %.1f s", name, time.Since(from).Seconds())
	return nil
}

// check looks for every acknowledged write at its owners.
func (g *grower) check(ctx context.Context, when string) error {
	lab.Logf("checking every acknowledged write at all its owners")
	found, err := lab.AwaitWrites(ctx, g.clients, checkWithin, time.Second)
	if err != nil {
		return err
	}
	g.tell("after %s: %d keys with acknowledged writes, %d copies at their owners, %d not as they must be",
		when, found.Keys, found.Copies, len(found.Findings))
	for _, f := range found.Findings[:min(len(found.Findings), maxShown)] {
		g.miss("after %s: %s", when, f)
	}
	return nil
}

// grow has two nodes join three, at once.
func (g *grower) grow(ctx context.Context) error {
	if err := g.steady(ctx, "three nodes"); err != nil {
		return err
	}
	const name = "n4 and n5 join"
	var paired pairs
	err := g.change(ctx, name, false, func(ctx context.Context) error {
		joined, end := context.WithCancel(ctx)
		defer end()
		var measuring sync.WaitGroup
		measuring.Go(func() {
			var err error
			if paired, err = g.pairUp(joined, name, 5); err != nil && joined.Err() == nil {
				g.miss("%s: measuring with and without transfers: %v", name, err)
			}
		})
		defer measuring.Wait()
		if _, err := g.Call(ctx, nil, "up", "5"); err != nil {
			return err
		}
		err := g.awaitSettled(ctx, 1, 5)
		end()
		return err
	})
	if err != nil {
		return err
	}
	g.windows[len(g.windows)-1].paired = &paired
	g.nodes = 5
	if err := g.change(ctx, "old copies go", false, g.awaitNoOldCopies); err != nil {
		return err
	}
	if err := g.balance(ctx); err != nil {
		return err
	}
	return g.steady(ctx, "five nodes")
}

// balance holds the members' shares of the partitions against the bounds of
// the ring.
func (g *grower) balance(ctx context.Context) error {
	doc, err := lab.View(ctx, g.endpoint(1))
	if err != nil {
		return err
	}
	var shares []int
	sum := 0
	for _, m := range doc.Members {
		if m.State == "active" {
			shares = append(shares, m.InSync)
			sum += m.InSync
		}
	}
	if len(shares) == 0 {
		return errors.New("no member is active")
	}
	slices.Sort(shares)
	even := float64(sum) / float64(len(shares))
	least, most := float64(shares[0])/even, float64(shares[len(shares)-1])/even
	g.tell("balance of %d nodes: %.2f to %.2f of an even share of the partitions", len(shares), least, most)
	if least < leastShare || most > mostShare {
		g.miss("shares of %.2f to %.2f, wanted %.2f to %.2f", least, most, leastShare, mostShare)
	}
	return nil
}

// shrink has two of five nodes leave at once; one of them is killed half-way
// and goes on when it is started again.
func (g *grower) shrink(ctx context.Context) error {
	g.nodes = 3
	return g.change(ctx, "n4 and n5 leave, n4 is killed half-way", true, func(ctx context.Context) error {
		errs := make(chan error, 2)
		for _, i := range []int{4, 5} {
			if _, err := lab.Do(ctx, http.MethodPost, g.endpoint(1)+"/v1/cluster/leave", fmt.Sprintf(`{"node":"n%d"}`, i)); err != nil {
				return err
			}
		}
		if err := g.awaitMoved(ctx, "n4", 0.5); err != nil {
			return err
		}
		lab.Logf("killing n4")
		if err := g.Node(ctx, "kill", 4); err != nil {
			return err
		}
		for _, i := range []int{4, 5} {
			go func() { errs <- g.Node(ctx, "leave", i) }()
		}
		return errors.Join(<-errs, <-errs, g.awaitSettled(ctx, 1, 3))
	})
}

// turns replaces the last node again and again, and measures the time before
// each and while the new one is filled: with as many processes, and as many
// copies of a write, on this machine as before. What differs is the transfer.
func (g *grower) turns(ctx context.Context) error {
	for range g.turnsWanted {
		if err := g.steady(ctx, fmt.Sprintf("%d nodes", g.nodes)); err != nil {
			return err
		}
		err := g.change(ctx, fmt.Sprintf("n%d is filled again", g.nodes), true, func(ctx context.Context) error {
			if err := g.Node(ctx, "kill", g.nodes); err != nil {
				return err
			}
			if err := g.Node(ctx, "wipe", g.nodes); err != nil {
				return err
			}
			if err := g.Node(ctx, "replace", g.nodes); err != nil {
				return err
			}
			return g.awaitSettled(ctx, 1, g.nodes)
		})
		if err != nil {
			return err
		}
		g.windows[len(g.windows)-1].turn = true
	}
	return nil
}

// replace kills a node for good and has a fresh one take its place; then the
// dead node's disk comes back.
func (g *grower) replace(ctx context.Context) error {
	data := filepath.Join(g.Dir(3), "data")
	old := data + ".old"
	err := g.change(ctx, "n3 dies and is replaced", true, func(ctx context.Context) error {
		if err := g.Node(ctx, "kill", 3); err != nil {
			return err
		}
		if err := os.Rename(data, old); err != nil {
			return err
		}
		if err := g.Node(ctx, "replace", 3); err != nil {
			return err
		}
		return g.awaitSettled(ctx, 1, 3)
	})
	if err != nil {
		return err
	}
	return g.change(ctx, "the old disk of n3 comes back", true, func(ctx context.Context) error {
		fresh := data + ".fresh"
		if err := errors.Join(g.Node(ctx, "stop", 3), os.Rename(data, fresh), os.Rename(old, data)); err != nil {
			return err
		}
		err := g.Node(ctx, "start", 3)
		if err == nil {
			g.miss("a node that was replaced started from its old disk")
		} else {
			lines := strings.Split(err.Error(), "\n")
			g.tell("the old disk: %s", lines[len(lines)-1])
		}
		_ = g.Node(ctx, "kill", 3)
		return errors.Join(os.Rename(data, old), os.Rename(fresh, data), g.Node(ctx, "start", 3), g.awaitSettled(ctx, 1, 3))
	})
}

// three has three nodes join at once, of which one is killed half-way for
// good, and removed.
func (g *grower) three(ctx context.Context) error {
	return g.change(ctx, "three join, one dies and is removed", true, func(ctx context.Context) error {
		up, stop := context.WithCancel(ctx)
		defer stop()
		var starting sync.WaitGroup
		starting.Go(func() { _, _ = g.Call(up, nil, "up", "6") }) // it cannot end well: n6 dies
		if err := g.awaitMoved(ctx, "n6", 0.3); err != nil {
			return err
		}
		lab.Logf("killing n6")
		if err := g.Node(ctx, "kill", 6); err != nil {
			return err
		}
		stop()
		starting.Wait()
		if err := g.awaitDead(ctx, "n6"); err != nil {
			return err
		}
		if _, err := lab.Do(ctx, http.MethodPost, g.endpoint(2)+"/v1/cluster/remove", `{"node":"n6"}`); err != nil {
			return err
		}
		g.nodes = 5
		return g.awaitSettled(ctx, 1, 5)
	})
}

// awaitSettled waits until the nodes first to last are all active, hold all
// they own, and go by one map that has no others in it.
func (g *grower) awaitSettled(ctx context.Context, first, last int) error {
	return g.until(ctx, func() error {
		var hash string
		for i := first; i <= last; i++ {
			doc, err := lab.View(ctx, g.endpoint(i))
			if err != nil {
				return err
			}
			if hash != "" && doc.MapHash != hash {
				return fmt.Errorf("n%d goes by another map", i)
			}
			hash = doc.MapHash
			there := 0
			for _, m := range doc.Members {
				if m.State == "removed" {
					continue
				}
				if there++; m.State != "active" || m.Pending > 0 || !m.Alive {
					return fmt.Errorf("%s is %s, %d partitions pending", m.Name, m.State, m.Pending)
				}
			}
			if there != last-first+1 {
				return fmt.Errorf("%d members", there)
			}
		}
		return nil
	})
}

// awaitMoved waits until a node that joins, or leaves, holds this part of
// what it is to hold, or of what it held when this was called, or less.
func (g *grower) awaitMoved(ctx context.Context, name string, part float64) error {
	most := 0
	return g.until(ctx, func() error {
		doc, err := lab.View(ctx, g.endpoint(1))
		if err != nil {
			return err
		}
		for _, m := range doc.Members {
			most = max(most, m.InSync)
			switch {
			case m.Name != name:
			case m.State == "joining" && m.InSync > 0 && float64(m.InSync) >= part*float64(m.InSync+m.Pending):
				return nil
			case m.State == "leaving" && float64(m.InSync) <= part*float64(most):
				return nil
			case m.State == "removed", m.State == "active":
				return nil // it was quicker than we
			}
		}
		return fmt.Errorf("%s has not moved enough", name)
	})
}

func (g *grower) awaitDead(ctx context.Context, name string) error {
	return g.until(ctx, func() error {
		doc, err := lab.View(ctx, g.endpoint(2))
		for _, m := range doc.Members {
			if m.Name == name && m.Alive {
				err = errors.Join(err, fmt.Errorf("%s is held for alive", name))
			}
		}
		return err
	})
}

// awaitNoOldCopies waits until no node keeps rows of partitions that it does
// not own.
func (g *grower) awaitNoOldCopies(ctx context.Context) error {
	return g.until(ctx, func() error {
		for i := 1; i <= g.nodes; i++ {
			m, err := lab.Scrape(ctx, g.endpoint(i))
			if err != nil {
				return err
			}
			if n := m.Sum("starling_old_copies"); n > 0 {
				return fmt.Errorf("n%d keeps %.0f old copies", i, n)
			}
		}
		return nil
	})
}

// until tries until f succeeds.
func (g *grower) until(ctx context.Context, f func() error) error {
	return lab.Until(ctx, 250*time.Millisecond, func(context.Context) error { return f() })
}

const (
	pairWindow = 4 * time.Second
	pairLead   = 500 * time.Millisecond // until what was under way has ended
	// pairHold bounds a hold, should this program die.
	pairHold = time.Minute
)

// pairs are windows of one change in turns, while partitions are transferred
// and while they are held, with nothing else different: the same members,
// processes, and copies of a write. Each of the former has one of the latter
// before and after it.
type pairs struct {
	name         string
	moving, held []load.Window
}

// pairUp measures turns until it has as many as are wanted, or nothing is
// pending any more, or ctx ends. In the end nothing is held.
func (g *grower) pairUp(ctx context.Context, name string, nodes int) (p pairs, err error) {
	if p.name = name; g.turnsWanted == 0 {
		return p, nil
	}
	defer func() {
		release, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkWithin)
		defer cancel()
		err = errors.Join(err, g.hold(release, nodes, false))
	}()
	if err := g.until(ctx, func() error { return g.moving(ctx, nodes) }); err != nil {
		return p, err
	}
	for len(p.moving) < g.turnsWanted {
		held, err := g.measured(ctx, nodes, true)
		if err != nil {
			return p, err
		}
		p.held = append(p.held, held)
		moving, err := g.measured(ctx, nodes, false)
		if err != nil || g.moving(ctx, nodes) != nil {
			return p, err
		}
		p.moving = append(p.moving, moving)
	}
	held, err := g.measured(ctx, nodes, true)
	if err == nil {
		p.held = append(p.held, held)
	}
	return p, err
}

// moving is nil while as many nodes are members, all of them alive, and some
// partitions are pending.
func (g *grower) moving(ctx context.Context, nodes int) error {
	doc, err := lab.View(ctx, g.endpoint(1))
	if err != nil {
		return err
	}
	pending, alive := 0, 0
	for _, m := range doc.Members {
		pending += m.Pending
		if m.Alive {
			alive++
		}
	}
	if alive != nodes || pending == 0 {
		return fmt.Errorf("%d members of %d, %d partitions pending", alive, nodes, pending)
	}
	return nil
}

// measured is a window in which transfers are held, or not.
func (g *grower) measured(ctx context.Context, nodes int, held bool) (w load.Window, err error) {
	if err := g.hold(ctx, nodes, held); err != nil {
		return w, err
	}
	if err := sleep.For(ctx, pairLead); err != nil {
		return w, err
	}
	w.From = time.Now()
	err = sleep.For(ctx, pairWindow)
	w.Till = time.Now()
	return w, err
}

// hold has all nodes hold their transfers, or go on.
func (g *grower) hold(ctx context.Context, nodes int, held bool) error {
	method, doc := http.MethodDelete, ""
	if held {
		method, doc = http.MethodPut, fmt.Sprintf(`{"bytes_per_second":0,"seconds":%d}`, int(pairHold.Seconds()))
	}
	errs := make([]error, nodes)
	var calls sync.WaitGroup
	for i := range nodes {
		calls.Go(func() { _, errs[i] = lab.Do(ctx, method, g.endpoint(i+1)+"/v1/node/pace", doc) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

// judgePairs holds the throughput during a transfer against that around it,
// while transfers were held.
func (g *grower) judgePairs(trace load.Trace, p pairs, steady float64) {
	p.moving = p.moving[:min(len(p.moving), max(len(p.held)-1, 0))]
	switch {
	case g.turnsWanted == 0:
		return
	case len(p.moving) == 0:
		g.tell("%s: too quick for a pair of windows with and without transfers", p.name)
		return
	}
	held := make([]float64, len(p.held))
	for i, w := range p.held {
		held[i] = trace.Summarize(w).PerSecond
	}
	ratios := make([]float64, len(p.moving))
	for i, w := range p.moving {
		ratios[i] = trace.Summarize(w).PerSecond / max((held[i]+held[i+1])/2, 1)
	}
	slices.Sort(ratios)
	middle := median(ratios)
	g.tell("%s: throughput while partitions are transferred: median %.2f of that while they are held (%.2f to %.2f, %d pairs); held it was %.2f of the steady one before",
		p.name, middle, ratios[0], ratios[len(ratios)-1], len(ratios), median(held)/max(steady, 1))
	if middle < goalTransferring {
		g.miss("%s: %.2f of the throughput while partitions are transferred, wanted %.1f", p.name, middle, goalTransferring)
	}
}

// judge holds every window against the goals, with a row for each.
func (g *grower) judge() {
	trace := g.clients.Trace()
	g.row("WINDOW\tSECONDS\tREQ/S\tOF STEADY\t503\tOTHERWISE FAILED\tSTALE\tP50 MS\tP99 MS\tMAX MS\t")
	steady := 0.0
	var turns []float64
	for _, w := range g.windows {
		all := trace.Summarize(w.Window)
		w.Only = func(q load.Request) bool { return q.Failed && q.Status == http.StatusServiceUnavailable }
		refused := trace.Summarize(w.Window).Requests
		if w.steady {
			steady = all.PerSecond
		}
		ratio := all.PerSecond / max(steady, 1)
		g.row("%s\t%.1f\t%.0f\t%.2f\t%d\t%d\t%d\t%s\t%s\t%s\t", w.Name, w.Till.Sub(w.From).Seconds(), all.PerSecond, ratio,
			refused, all.Failed-refused, all.Stale, ms(all.P50), ms(all.P99), ms(all.Max))
		g.judgeWindow(w, all, refused)
		if w.paired != nil {
			g.judgePairs(trace, *w.paired, steady)
		}
		if w.turn {
			turns = append(turns, ratio)
		}
	}
	g.judgeTurns(turns)
	g.tellFailures(g.clients.Failures())
}

// judgeTurns holds the throughput during transfers against that before each.
// With nodes that join there are more processes on the machine than before, and
// each write has more copies: there [pairs] are judged.
func (g *grower) judgeTurns(turns []float64) {
	if len(turns) == 0 {
		return
	}
	slices.Sort(turns)
	middle := median(turns)
	g.tell("throughput while a node is filled: median %.2f of that before (%.2f to %.2f, %d turns)", middle, turns[0], turns[len(turns)-1], len(turns))
	if middle < goalTransferring {
		g.miss("%.2f of the throughput before while a node is filled, wanted %.1f", middle, goalTransferring)
	}
}

// judgeWindow holds a window against the goals.
func (g *grower) judgeWindow(w window, all load.Summary, refused int) {
	if all.Stale > 0 {
		g.miss("%s: %d gets missed a write that was acknowledged before", w.Name, all.Stale)
	}
	if w.mishaps {
		return
	}
	if failed := all.Failed - refused; failed > 0 {
		g.miss("%s: %d requests failed otherwise than with 503", w.Name, failed)
	}
	if part := 100 * float64(refused) / float64(max(all.Requests, 1)); part > goalRefused {
		g.miss("%s: %.3f %% were answered 503, at most %.1f are wanted", w.Name, part, goalRefused)
	}
}
