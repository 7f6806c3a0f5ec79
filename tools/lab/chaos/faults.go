package chaos

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"starling/internal/sleep"
	"starling/internal/words"
	"starling/tools/check/oracle"
	"starling/tools/check/scenario"
	"starling/tools/lab/rig"
)

// An effect is how a kind of fault is made: by a verb of the script and its opposite, or on the rig.
type effect struct {
	text       string
	verb, undo string
	rig        rig.Fault
}

const skew = 5 * time.Second

var effects = map[scenario.Kind]effect{
	scenario.Crash:    {text: "kill %s", verb: "kill", undo: "start"},
	scenario.Pause:    {text: "pause %s", verb: "pause", undo: "resume"},
	scenario.Split:    {text: "cut %s off from the rest", rig: rig.Fault{Kind: rig.Cut}},
	scenario.Cut:      {text: "cut the link between %s", rig: rig.Fault{Kind: rig.Cut}},
	scenario.Deaf:     {text: "cut all links into %s", rig: rig.Fault{Kind: rig.Cut}},
	scenario.Slow:     {text: "delay the links of %s", rig: rig.Fault{Kind: rig.Delay, By: 250 * time.Millisecond}},
	scenario.Lossy:    {text: "drop packets to and from %s", rig: rig.Fault{Kind: rig.Loss, Percent: 20}},
	scenario.Full:     {text: "fill the disk of %s", rig: rig.Fault{Kind: rig.Full}},
	scenario.SlowDisk: {text: "slow down the disk of %s", rig: rig.Fault{Kind: rig.Sync, By: 200 * time.Millisecond}},
	scenario.Ahead:    {text: "set the clock of %s ahead", rig: rig.Fault{Kind: rig.Clock, By: skew}},
	scenario.Behind:   {text: "set the clock of %s back", rig: rig.Fault{Kind: rig.Clock, By: -skew}},
}

// A spell is a state that comes and goes, and may overlap itself.
type spell struct{ active, ended atomic.Int64 }

// since reports whether it held at any time from t on.
func (s *spell) since(t time.Duration) bool { return s.active.Load() > 0 || s.ended.Load() >= int64(t) }

func (r *run) begin(s *spell) (end func()) {
	s.active.Add(1)
	return func() {
		s.ended.Store(int64(r.Now()))
		s.active.Add(-1)
	}
}

// site is what a run knows of a node.
type site struct {
	// hands is held by the fault that is aimed at it, in case a slow start makes one run into the next.
	hands   sync.Mutex
	stalled spell
}

// strike makes a fault, and returns when it is over.
func (r *run) strike(ctx context.Context, f scenario.Fault) error {
	e := effects[f.Kind]
	var names []string
	for _, i := range f.Nodes { // in ascending order
		names = append(names, fmt.Sprint("n", i))
		r.sites[i].hands.Lock()
		defer r.sites[i].hands.Unlock()
		if e.verb != "" {
			defer r.begin(&r.sites[i].stalled)()
		}
	}
	change := func(verb string, onRig func(...rig.Fault) error) error {
		defer r.begin(&r.changing)()
		if verb == "" {
			return onRig(e.aimedAt(f)...)
		}
		var all errgroup.Group
		for _, i := range f.Nodes {
			all.Go(func() error { return r.cluster.Node(ctx, verb, i) })
		}
		if err := all.Wait(); err != nil && ctx.Err() == nil { // a node has ended, or does not start
			r.Violatef(oracle.Failed, "%v", err)
		}
		return nil
	}
	r.tell(e.text+" for %v", words.List(names), f.For)
	if err := change(e.verb, r.cluster.Inject); err != nil {
		return err
	}
	if sleep.For(ctx, f.For) != nil {
		return context.Cause(ctx)
	}
	return change(e.undo, r.cluster.Lift)
}

// aimedAt returns the effect on each link of f, or else on each of its nodes.
func (e effect) aimedAt(f scenario.Fault) (faults []rig.Fault) {
	places := f.Links()
	if len(places) == 0 {
		for _, i := range f.Nodes {
			places = append(places, [2]int{i})
		}
	}
	for _, p := range places {
		e.rig.Node, e.rig.Peer = p[0], p[1]
		faults = append(faults, e.rig)
	}
	return faults
}

// The run takes its own pulse. If that is late, the whole machine is too busy, and a late answer proves nothing.
const pulse, latePulse = 20 * time.Millisecond, 120 * time.Millisecond

func (r *run) takePulse(ctx context.Context) {
	for sleep.For(ctx, pulse) == nil {
		if r.pulseIsLate() {
			r.begin(&r.busy)()
		}
		r.lastPulse.Store(int64(r.Now()))
	}
}

func (r *run) pulseIsLate() bool { return r.Now()-time.Duration(r.lastPulse.Load()) > latePulse }

// stalled reports whether a node is excused from the deadline of a request that began at some time.
func (r *run) stalled(node int, since time.Duration) bool {
	return r.sites[node].stalled.since(since) || r.pulseIsLate() || r.busy.since(since)
}
