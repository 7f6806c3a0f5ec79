package chaos

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/sleep"
	"starling/internal/words"
	"starling/tools/check/oracle"
	"starling/tools/check/scenario"
	"starling/tools/fault"
	"starling/tools/lab"
)

// An effect is a fault that a run may draw.
type effect struct {
	// family is the name by which [Options.Faults] selects the effect.
	family string
	// text is the line of the timeline. It takes the names of the nodes.
	text string
	// Fault has the kind and the amount. The plan chooses the nodes.
	lab.Fault
}

const skew = 5 * time.Second

// The order within a family decides which fault a seed draws.
var effects = []effect{
	{"kill", "kill %s", lab.Fault{Kind: fault.Crash}},
	{"pause", "pause %s", lab.Fault{Kind: fault.Pause}},
	{"cut", "cut %s off from the rest", lab.Fault{Kind: fault.Split}},
	{"cut", "cut the link between %s", lab.Fault{Kind: fault.Cut}},
	{"cut", "cut all links into %s", lab.Fault{Kind: fault.Deaf}},
	{"slow", "delay the links of %s", lab.Fault{Kind: fault.Slow, By: 250 * time.Millisecond}},
	{"slow", "drop packets to and from %s", lab.Fault{Kind: fault.Lossy, Percent: 20}},
	{"disk", "fill the disk of %s", lab.Fault{Kind: fault.Full}},
	{"disk", "slow down the disk of %s", lab.Fault{Kind: fault.SlowDisk, By: 200 * time.Millisecond}},
	{"clock", "set the clock of %s ahead", lab.Fault{Kind: fault.Ahead, By: skew}},
	{"clock", "set the clock of %s back", lab.Fault{Kind: fault.Behind, By: skew}},
}

// effectOf returns the effect that carries out a fault of a plan.
func effectOf(f scenario.Fault) (effect, error) {
	for _, e := range effects {
		if e.Kind == f.Kind {
			e.Nodes = f.Nodes
			return e, nil
		}
	}
	return effect{}, fmt.Errorf("a chaos run cannot inject the fault %q", f.Kind)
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
	e, err := effectOf(f)
	if err != nil {
		return err
	}
	var names []string
	for _, i := range f.Nodes { // in ascending order
		names = append(names, fmt.Sprint("n", i))
		r.sites[i].hands.Lock()
		defer r.sites[i].hands.Unlock()
		if e.StopsProcess() {
			defer r.begin(&r.sites[i].stalled)()
		}
	}
	change := func(apply func(context.Context, lab.Fault) error) error {
		defer r.begin(&r.changing)()
		err := apply(ctx, e.Fault)
		if !e.StopsProcess() {
			return err
		}
		if err != nil && ctx.Err() == nil { // a node has ended, or does not start
			r.Violatef(oracle.Failed, "%v", err)
		}
		return nil
	}
	r.tell(e.text+" for %v", words.List(names), f.For)
	if err := change(r.cluster.Begin); err != nil {
		return err
	}
	if sleep.For(ctx, f.For) != nil {
		return context.Cause(ctx)
	}
	return change(r.cluster.End)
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
