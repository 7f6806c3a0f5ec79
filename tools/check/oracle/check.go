package oracle

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"
)

const (
	// grace is how long after its timeout an answer may arrive.
	grace = 250 * time.Millisecond
	// remembered is how many replaced first tries a key remembers (docs/design/consistency.md, "Retries").
	remembered = 2
	never      = time.Duration(math.MaxInt64 / 2)
)

// Check returns what is wrong with a history whose calls have all ended: of each key the
// first violation.
func (h *History) Check() (found []Violation) {
	var keys []*key
	byName := map[[2]string]*key{}
	drops := map[string][]*Call{}
	for _, c := range h.Calls {
		if c.Kind == Drop {
			if c.Outcome != Refused {
				drops[c.Bucket] = append(drops[c.Bucket], c)
			}
			continue
		}
		name := [2]string{c.Bucket, c.Key}
		if byName[name] == nil {
			byName[name] = &key{History: h, byID: map[int]*call{}}
			keys = append(keys, byName[name])
		}
		byName[name].add(c)
	}
	for _, k := range keys {
		k.drops = drops[k.calls[0].Bucket]
		if v := k.check(); v != nil {
			found = append(found, *v)
		}
	}
	return found
}

// key is the calls about one key, in the order in which they began.
type key struct {
	*History
	calls, writes []*call
	byID          map[int]*call
	drops         []*Call
	final         *call // the first such read
}

// call is a Call and what follows from it. Its sets hold writes, by their index.
type call struct {
	*Call
	index int
	// covers is what the context of the answer surely covers, and saw what it may.
	covers, saw set
	// session is what the client has made or seen, through all contexts up to this one.
	session set
	// replaces is what a write surely replaces by its context, and mayReplace all that it can.
	replaces, mayReplace set
}

func (k *key) add(c *Call) {
	x := &call{Call: c, index: len(k.writes)}
	k.calls, k.byID[c.ID] = append(k.calls, x), x
	if c.Kind != Get {
		k.writes = append(k.writes, x)
	}
}

func (k *key) check() *Violation {
	// A write hangs on a call that ended before it began, a read on writes that began before it ended.
	when := func(c *call) time.Duration {
		if c.Kind == Get {
			return c.Ended
		}
		return c.Began
	}
	slices.SortStableFunc(k.calls, func(a, b *call) int { return cmp.Compare(when(a), when(b)) })
	for _, c := range k.calls {
		if v := k.timely(c); v != nil {
			return v
		}
		if c.Kind != Get {
			k.wrote(c)
			continue
		}
		if c.Outcome != Acknowledged {
			continue
		}
		for _, rule := range []func(*call) *Violation{k.genuine, k.concurrent, k.unexpired, k.undropped, k.current, k.agreed} {
			if v := rule(c); v != nil {
				return v
			}
		}
		k.read(c)
	}
	return nil
}

// context is the call whose context c sends along.
func (k *key) context(c *call) *call { return cmp.Or(k.byID[c.Context], &call{}) }

// wrote works out what follows from a write.
func (k *key) wrote(w *call) {
	from := k.context(w)
	w.replaces = from.covers
	w.covers, w.saw, w.session = from.covers.with(w.index), from.saw.with(w.index), from.session.with(w.index)
	if w.Outcome == Refused {
		return
	}
	w.mayReplace = from.saw
	for _, v := range k.writes {
		if w.Plain && v.Began <= k.over(w.Call) {
			w.mayReplace = w.mayReplace.with(v.index)
		}
	}
}

// explained is the writes that a read accounts for: those that it shows, those that leave nothing
// to show, and whatever these may have replaced. Two puts that are both gone do not excuse each other,
// unless lenient is set.
func (k *key) explained(r *call, lenient bool) (all set) {
	followed := make([]bool, len(k.writes))
	for more := true; more; {
		more = false
		for i, w := range slices.Backward(k.writes) {
			if followed[i] || w.Began > r.Ended {
				continue
			}
			if slices.Contains(r.Values, w.ID) || k.leavesNothing(w, r) {
				all = all.with(i)
			}
			if all.has(i) || lenient {
				all, followed[i], more = all.union(w.mayReplace), true, true
			}
		}
	}
	return all
}

// mayMissSuccessor reports whether r, a strict read, may lack both a strict write from outside its
// session and the put that replaced it. That takes a put below a strict quorum, which r need not
// see: another writer's context can tell the replicas of r what that put replaced.
func (k *key) mayMissSuccessor(r *call) bool {
	return r.Level == Strict && slices.ContainsFunc(k.writes, func(w *call) bool { return w.Level != Strict })
}

// leavesNothing reports whether r may show nothing of a write that nobody has replaced.
func (k *key) leavesNothing(w, r *call) bool {
	return w.Kind == Delete || w.TTL > 0 && w.Began+w.TTL-k.Skew-time.Millisecond <= r.Ended || k.mayBeDropped(w, r)
}

// read works out what follows from a read.
func (k *key) read(r *call) {
	for _, v := range k.shown(r) {
		r.saw, r.covers = r.saw.with(v.index), r.covers.union(v.replaces)
		if !mayComeAgain(v, r) {
			r.covers = r.covers.with(v.index)
		}
	}
	r.session = k.context(r).session.union(r.saw)
}

func (k *key) shown(r *call) (values []*call) {
	for _, id := range r.Values {
		values = append(values, k.byID[id])
	}
	return values
}

// precedes reports whether the quorum of c meets that of w.
func precedes(w, c *call) bool {
	return w.Level == Strict && c.Level == Strict && w.Outcome == Acknowledged && w.Ended < c.Began
}

// over is the time after which a write can no longer be carried out.
func (k *key) over(w *Call) time.Duration {
	if w.Outcome == Acknowledged && !w.Repeated {
		return w.Ended
	}
	return w.Ended + 2*k.Timeout
}

// mayMiss reports whether a call may have been served only by members that had not learned of a
// drop. A strict call cannot, because a drop needs a majority of the owners of every partition.
func mayMiss(c, drop *Call) bool {
	return c.Level != Strict && c.Level != Final && drop.Level != Strict
}

// mayBeDropped reports whether a write may have gone into a bucket that was dropped before r ended.
func (k *key) mayBeDropped(w, r *call) bool {
	return slices.ContainsFunc(k.drops, func(d *Call) bool {
		return d.Began <= r.Ended && (w.Began <= k.over(d) || mayMiss(w.Call, d))
	})
}

// mayComeAgain reports whether a value may be written once more after r has shown it. A plain
// put does that to outdo a newer value; the try that r saw of another may be lost in a crash.
func mayComeAgain(v, r *call) bool {
	return v.Plain && !precedes(v, r) || v.Repeated && v.Ended >= r.Began
}

// mayReturn reports whether a put that was replaced may show through another of its tries:
// until the replicas of both tries have met, or for good if the key had forgotten the first.
func (k *key) mayReturn(v, r *call) bool {
	if !v.Repeated || r.Level != Final || k.HintsOnly {
		return v.Repeated
	}
	others := 0
	for _, w := range k.writes {
		if w != v && w.Outcome != Refused && w.Began <= r.Ended && k.over(w.Call)+k.Skew >= v.Began {
			others++
		}
	}
	return others > remembered
}

// replacesUnseen reports whether a plain write surely replaces v. One that is repeated goes by
// clocks, and a put then replaces nothing if it cannot read the key.
func (k *key) replacesUnseen(w, v *call) bool {
	return w.Plain && precedes(v, w) && (!w.Repeated || w.Kind == Delete && k.Skew == 0)
}

// violation names some calls, and those whose contexts they sent.
func (k *key) violation(rule Rule, text string, calls ...*call) *Violation {
	v := &Violation{Rule: rule, Text: text}
	for _, c := range calls {
		if v.Calls = append(v.Calls, c.Call); c.Context > 0 {
			v.Calls = append(v.Calls, k.context(c).Call)
		}
	}
	slices.SortFunc(v.Calls, func(a, b *Call) int { return a.ID - b.ID })
	v.Calls = slices.Compact(v.Calls)
	return v
}

func (k *key) timely(c *call) *Violation {
	for _, t := range c.Tries {
		if t.Took > k.Timeout+grace && !t.Stalled {
			return k.violation(Deadline, fmt.Sprintf("n%d took %v for #%d, and was allowed %v", t.Node, t.Took, c.ID, k.Timeout), c)
		}
	}
	return nil
}

func (k *key) genuine(r *call) *Violation {
	for _, v := range k.shown(r) {
		switch {
		case v == nil || v.Kind != Put && v.Kind != Add || v.Began > r.Ended:
			return k.violation(Invented, fmt.Sprintf("#%d shows a value that nobody had written to the key", r.ID), r)
		case v.Outcome == Refused:
			return k.violation(Invented, fmt.Sprintf("#%d shows #%d, which was refused", r.ID, v.ID), v, r)
		}
	}
	return nil
}

// concurrent wants no two siblings of which one knew the other. So there are never more of
// them than writers who did not know of each other.
func (k *key) concurrent(r *call) *Violation {
	shown := k.shown(r)
	for i, v := range shown {
		for j, w := range shown {
			switch {
			case i != j && v == w:
				return k.violation(Siblings, fmt.Sprintf("#%d shows #%d twice", r.ID, v.ID), v, r)
			case w.replaces.has(v.index) && !k.mayReturn(v, r) && !k.mayBeDropped(v, r):
				return k.violation(Siblings, fmt.Sprintf("#%d shows #%d beside #%d, which replaced it", r.ID, v.ID, w.ID), v, w, r)
			}
		}
	}
	return nil
}

func (k *key) unexpired(r *call) *Violation {
	for _, v := range k.shown(r) {
		if v.TTL > 0 && r.Began > k.over(v.Call)+v.TTL+k.Skew {
			return k.violation(Expiry, fmt.Sprintf("#%d shows #%d, which has expired", r.ID, v.ID), v, r)
		}
	}
	return nil
}

func (k *key) undropped(r *call) *Violation {
	for _, v := range k.shown(r) {
		for _, d := range k.drops {
			if d.Outcome == Acknowledged && k.over(v.Call) < d.Began && k.over(d) < r.Began && !mayMiss(r.Call, d) {
				return k.violation(Resurrected, fmt.Sprintf("#%d shows #%d, whose bucket was dropped", r.ID, v.ID), v, &call{Call: d}, r)
			}
		}
	}
	return nil
}

// current wants a read to reflect every write that it owes.
func (k *key) current(r *call) *Violation {
	shown, explained, session := k.shown(r), k.explained(r, false), k.context(r).session
	excused := explained
	if k.mayMissSuccessor(r) {
		excused = k.explained(r, true)
	}
	for _, w := range k.writes {
		var missing, back Rule
		switch {
		case w.Outcome != Acknowledged || w.Ended > r.Began || k.mayBeDropped(w, r):
			continue
		case r.Level == Final:
			missing, back = Lost, Resurrected
		case precedes(w, r):
			missing, back = Stale, Stale
		case session.has(w.index):
			missing, back = Session, Session
		default:
			continue
		}
		if !excused.has(w.index) || session.has(w.index) && !explained.has(w.index) {
			return k.violation(missing, fmt.Sprintf("#%d lacks #%d, and shows nothing that can have replaced it", r.ID, w.ID), w, r)
		}
		for _, v := range shown {
			replaced := w.replaces.has(v.index) || back != Session && k.replacesUnseen(w, v)
			if replaced && !k.mayReturn(v, r) && !k.mayBeDropped(v, r) {
				return k.violation(back, fmt.Sprintf("#%d shows #%d, which #%d had replaced", r.ID, v.ID, w.ID), v, w, r)
			}
		}
	}
	return nil
}

func (k *key) agreed(r *call) *Violation {
	if r.Level != Final || k.HintsOnly {
		return nil
	}
	lasting := func(r *call) (s set) { // the others may expire between two reads
		for _, v := range k.shown(r) {
			if v.TTL == 0 {
				s = s.with(v.index)
			}
		}
		return s
	}
	if k.final = cmp.Or(k.final, r); !slices.Equal(lasting(k.final), lasting(r)) {
		return k.violation(Diverged, fmt.Sprintf("#%d and #%d differ", k.final.ID, r.ID), k.final, r)
	}
	return nil
}

// set is a set of small numbers, which is never changed: bit i%64 of word i/64 is i.
type set []uint64

func (s set) has(i int) bool { return i/64 < len(s) && s[i/64]&(1<<(i%64)) != 0 }

func (s set) with(i int) set {
	if s.has(i) {
		return s
	}
	one := make(set, i/64+1)
	one[i/64] = 1 << (i % 64)
	return s.union(one)
}

func (s set) union(o set) set {
	if len(s) < len(o) {
		s, o = o, s
	}
	s = slices.Clone(s)
	for i, word := range o {
		s[i] |= word
	}
	return s
}
