package diagnosis

import (
	"maps"
	"math"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/server/health/traffic"
)

// The history covers one hour in ten-second steps.
const (
	step  = 10 * time.Second
	steps = 360
)

// history holds the traffic of each node by name. The empty name holds the cluster total.
type history struct {
	// open is the number of the step being accumulated. Step 0 began at origin.
	origin time.Time
	open   int
	// gap is the number of steps that may pass without a round. Such steps repeat the previous
	// value.
	gap    int
	counts map[string]*tally
	series map[string]*series
}

// tally holds the counts that a node reported during one step, and the time span they cover.
type tally struct {
	traffic.Counts
	span time.Duration
	step int
}

// series is a ring buffer of points, indexed by step.
type series struct {
	points [steps]point
	newest int
}

// point is the traffic of one step, in the order of [columns].
type point struct {
	step   int
	values [5]float32
}

const firstLatency = 3 // index of the first latency column

func columns(t *admin.Traffic) [5]*[]*float64 {
	return [...]*[]*float64{&t.Reads, &t.Writes, &t.Errors, &t.P50MS, &t.P99MS}
}

// newHistory returns an empty history. Its origin is far enough in the past that no visible step
// has number 0, which marks an empty point.
func newHistory(now time.Time) history {
	return history{origin: now.Add(-2 * steps * step), counts: map[string]*tally{}, series: map[string]*series{}}
}

// add records the requests that a node served between two reports.
func (h *history) add(now time.Time, name string, before, r *Report) {
	h.advance(now)
	if before == nil || before.Boot != r.Boot {
		before = new(Report)
	}

	span := r.Uptime - before.Uptime
	if span > time.Duration(2+h.gap)*step {
		return // the reports are too far apart to assign the requests to a step
	}

	if c := h.counts[name]; c == nil || c.step != h.open {
		h.counts[name] = &tally{step: h.open}
	}

	served := r.Total.Traffic.Since(&before.Total.Traffic)
	h.counts[name].Add(&served)
	h.counts[name].span += span
}

// advance closes all steps that ended before now.
func (h *history) advance(now time.Time) {
	current := int(now.Sub(h.origin) / step)
	if current <= h.open {
		return
	}

	for ; h.open < current && len(h.counts) > 0; h.open++ {
		h.record()
		maps.DeleteFunc(h.counts, func(_ string, c *tally) bool { return c.step+h.gap <= h.open })
	}

	h.open = current
	maps.DeleteFunc(h.series, func(_ string, s *series) bool { return s.newest < current-steps })
}

// record computes the points of the open step.
func (h *history) record() {
	var all traffic.Counts
	sum := point{step: h.open}
	for name, c := range h.counts {
		p := point{step: h.open}
		for i, counter := range [...]int{traffic.Reads, traffic.Writes, traffic.Failed} {
			p.values[i] = float32(float64(c.Counts[counter]) / max(c.span, time.Second).Seconds())
			sum.values[i] += p.values[i]
		}
		all.Add(&c.Counts)
		h.set(name, p.withLatencies(&c.Counts))
	}
	h.set("", sum.withLatencies(&all))
}

func (p point) withLatencies(c *traffic.Counts) point {
	for i, q := range [...]float64{0.5, 0.99} {
		p.values[firstLatency+i] = float32(c.Quantile(q).Seconds() * 1000)
	}
	return p
}

// set stores p in the named node's series. It does nothing if the series already has a point for
// the same time step, or has reused that slot for a later step.
func (h *history) set(name string, p point) {
	if h.series[name] == nil {
		h.series[name] = new(series)
	}
	if s := h.series[name]; s.points[p.step%steps].step < p.step {
		s.points[p.step%steps] = p
		s.newest = max(s.newest, p.step)
	}
}

// History returns the traffic of the last hour. wall is the wall clock time that corresponds to
// now.
func (t *Tracker) History(now, wall time.Time) admin.History {
	return t.history.document(now, wall, true)
}

func (h *history) document(now, wall time.Time, withNodes bool) admin.History {
	h.advance(now)
	first := h.open - steps
	start := h.origin.Add(time.Duration(first) * step)
	doc := admin.History{
		Start:       client.Time{Time: wall.Add(start.Sub(now))},
		StepSeconds: step.Seconds(),
		Cluster:     h.series[""].from(first),
		Nodes:       map[string]admin.Traffic{},
	}

	for name, s := range h.series {
		if withNodes && name != "" {
			doc.Nodes[name] = s.from(first)
		}
	}

	return doc
}

// from returns one hour of points starting at step first. The receiver may be nil.
func (s *series) from(first int) (doc admin.Traffic) {
	for c, column := range columns(&doc) {
		*column = make([]*float64, steps)
		for i := 0; s != nil && i < steps; i++ {
			if p := s.points[(first+i)%steps]; p.step == first+i && (c < firstLatency || p.values[c] > 0) {
				(*column)[i] = new(math.Round(float64(p.values[c])*100) / 100)
			}
		}
	}

	return doc
}

// inherit fills in missing steps from a peer's history, which begins at start.
func (h *history) inherit(start time.Time, name string, doc admin.Traffic) {
	first := int(start.Sub(h.origin).Round(step) / step)
	for i, known := range doc.Reads {
		p := point{step: first + i}
		if known == nil || p.step < h.open-steps || p.step >= h.open {
			continue
		}

		for c, column := range columns(&doc) {
			if i < len(*column) && (*column)[i] != nil {
				p.values[c] = float32(*(*column)[i])
			}
		}
		h.set(name, p)
	}
}
