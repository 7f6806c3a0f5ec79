package object_test

import (
	"errors"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"

	"starling/store/object"
	"starling/store/version"
)

// The model defines the expected siblings without dots or vectors. An event is a number, and
// carries the set of events that its writer had seen. A replica keeps every event that it has
// received. A put that two replicas applied is two events, and seeing either counts as seeing the
// put.

// events is a set of the events 0 to 63 of one run.
type events uint64

func one(e int) events                 { return 1 << e }
func (s events) has(e int) bool        { return s&one(e) != 0 }
func (s events) minus(o events) events { return s &^ o }

func (s events) each(yield func(int) bool) {
	for s != 0 {
		e := bits.TrailingZeros64(uint64(s))
		if !yield(e) {
			return
		}
		s = s.minus(one(e))
	}
}

// history holds the events that the writer of each event had seen.
type history []events

// known returns the events in heard together with their causal histories.
func (h history) known(heard events) events {
	all := heard
	for e := range heard.each {
		all |= h[e]
	}
	return all
}

// alive returns the events in heard whose put was not seen by the writer of another event. puts
// maps each event to all events of the same put.
func (h history) alive(heard events, puts []events) events {
	var seen events
	for e := range heard.each {
		for f := range h[e].each {
			seen |= puts[f]
		}
	}
	return heard.minus(seen)
}

// client is one client of the run with the contexts it was given, the newest last.
type client struct{ contexts []seen }

// seen is one context, in the code under test and in the models.
type seen struct {
	context version.Vector
	model   events
	// strict omits the superseded events that a put's reply covers.
	strict events
}

// state is one replica, in the code under test and in the model.
type state struct {
	object object.Object
	heard  events
}

// request is a put that its client may repeat.
type request struct {
	context seen
	op      object.OpID
	value   []byte
	events  events // the attempts that were applied
}

// run is one schedule of puts, reads and messages.
type run struct {
	rand     *rand.Rand
	replicas []state
	counters []uint64
	clients  []client
	inFlight []state
	model    history
	strict   history
	dots     []version.Dot
	puts     []events // for each event, all events of the same put
	requests []request
	verbose  bool
	log      []string
}

const (
	maxEvents   = 40
	maxInFlight = 6
	maxContexts = 8
)

func newRun(seed uint64) *run {
	r := &run{rand: rand.New(rand.NewPCG(seed, 0))}
	r.replicas = make([]state, 1+r.rand.IntN(4))
	r.counters = make([]uint64, len(r.replicas))
	r.clients = make([]client, 1+r.rand.IntN(4))
	return r
}

func (r *run) note(line func() string) {
	if r.verbose {
		r.log = append(r.log, line())
	}
}

// playSeed runs the schedule of a seed. A failing schedule is run again with logging.
func playSeed(seed uint64) (*run, error) {
	r := newRun(seed)
	if r.play() == nil {
		return r, nil
	}
	r = newRun(seed)
	r.verbose = true
	return r, fmt.Errorf("%w\n%s", r.play(), strings.Join(r.log, "\n"))
}

// play makes random steps until there are enough events, and checks the
// replica of each step.
func (r *run) play() error {
	for len(r.dots) < maxEvents {
		i := r.rand.IntN(len(r.replicas))
		var err error
		switch r.rand.IntN(8) {
		case 0, 1, 2:
			who := r.rand.IntN(len(r.clients))
			r.requests = append(r.requests, r.newRequest(&r.clients[who]))
			err = r.put(i, who, &r.requests[len(r.requests)-1])
			if r.rand.IntN(4) == 0 { // The client does not learn the outcome.
				err = errors.Join(err,
					r.put(r.rand.IntN(len(r.replicas)), who, &r.requests[r.rand.IntN(len(r.requests))]))
			}
		case 3:
			r.read(r.rand.IntN(len(r.clients)))
		case 4, 5:
			r.send(i)
		default:
			r.deliver(i)
		}

		if err == nil {
			err = r.check(r.replicas[i])
		}
		if err != nil {
			return err
		}
	}

	return nil
}

// choose picks the context for a client's next put: its newest, an older one, the merge of two, or
// none.
func (r *run) choose(c *client) seen {
	n := len(c.contexts)
	if n == 0 || r.rand.IntN(5) == 0 {
		return seen{}
	}

	s := c.contexts[n-1]
	switch r.rand.IntN(6) {
	case 0:
		s = c.contexts[r.rand.IntN(n)]
	case 1:
		o := c.contexts[r.rand.IntN(n)]
		s = seen{version.Merge(s.context, o.context), s.model | o.model, s.strict | o.strict}
	}

	return s
}

func (c *client) learn(s seen) {
	c.contexts = append(c.contexts, s)
	if len(c.contexts) > maxContexts {
		c.contexts = c.contexts[1:]
	}
}

func (r *run) newRequest(c *client) request {
	n := len(r.requests) + 1
	return request{context: r.choose(c), op: object.OpID{byte(n)}, value: []byte{byte(n)}}
}

// put applies a request at a replica, unless the replica recognizes it as a retry.
func (r *run) put(i, who int, q *request) error {
	c, rep := &r.clients[who], &r.replicas[i]
	if d, known := rep.object.FindOp(q.op); known {
		r.note(func() string { return fmt.Sprintf("put %v again at %d, which knows %v", q.value, i, d) })
		return nil
	}

	s := q.context
	r.counters[i] += 1 + r.rand.Uint64N(3)
	e := len(r.dots)
	d := version.Dot{Actor: version.Actor(i + 1), Seq: r.counters[i]}
	r.dots = append(r.dots, d)
	r.model = append(r.model, s.model)
	r.strict = append(r.strict, s.strict)

	q.events |= one(e)
	r.puts = append(r.puts, 0)
	for f := range q.events.each {
		r.puts[f] = q.events
	}

	o, err := rep.object.Update(s.context,
		object.Sibling{Dot: d, Op: q.op, Attempt: object.AttemptRetry, Value: q.value}, object.Limits{})
	if err != nil {
		return err
	}

	rep.object, rep.heard = o, rep.heard|one(e)
	others := r.model.alive(rep.heard, r.puts).minus(q.events)
	answer := seen{
		context: o.ReplyContext(s.context, d),
		model:   s.model | r.model.known(rep.heard).minus(others),
		strict:  s.strict | one(e),
	}

	r.note(func() string {
		return fmt.Sprintf("put %v, event %d=%v, at %d by %d seen %v: %s, reply %v",
			q.value, e, d, i, who, s.context, dotsOf(o), answer.context)
	})

	c.learn(answer)
	return r.checkReply(o, s, answer, d)
}

// checkReply checks that the context returned by a put covers no more than the model allows.
func (r *run) checkReply(o object.Object, before, answer seen, d version.Dot) error {
	for e, dot := range r.dots {
		covers := answer.context.Covers(dot)
		if covers && !answer.model.has(e) {
			return fmt.Errorf("the reply to %v covers %v, which its writer has not seen", d, dot)
		}
		if before.context.Covers(dot) && !covers {
			return fmt.Errorf("the reply to %v forgot %v", d, dot)
		}
	}

	for _, s := range o.Siblings {
		mine := slices.Contains(r.dots, s.Dot) && r.puts[slices.Index(r.dots, d)].has(slices.Index(r.dots, s.Dot))
		if answer.context.Covers(s.Dot) != mine {
			return fmt.Errorf("the reply to %v covers %v: %v", d, s.Dot, s.Dot != d)
		}
	}

	return nil
}

// read merges some replicas, as a quorum read does.
func (r *run) read(who int) {
	var s state
	for range 1 + r.rand.IntN(len(r.replicas)) {
		s = s.merge(r.replicas[r.rand.IntN(len(r.replicas))])
	}
	r.note(func() string { return fmt.Sprintf("read by %d: %s", who, dotsOf(s.object)) })
	r.clients[who].learn(r.seenBy(s))
}

// seenBy returns the context that a reader of s receives.
func (r *run) seenBy(s state) seen {
	return seen{s.object.Vector, r.model.known(s.heard), r.strict.known(s.heard)}
}

func (s state) merge(o state) state {
	return state{object.Merge(s.object, o.object), s.heard | o.heard}
}

// send queues a copy of a replica. deliver merges the queued copies into replicas, in any order and
// any number of times.
func (r *run) send(i int) {
	r.inFlight = append(r.inFlight, r.replicas[i])
	if len(r.inFlight) > maxInFlight {
		r.inFlight = slices.Delete(r.inFlight, 0, 1)
	}
}

func (r *run) deliver(i int) {
	if len(r.inFlight) == 0 {
		return
	}

	msg := r.inFlight[r.rand.IntN(len(r.inFlight))]
	r.replicas[i] = msg.merge(r.replicas[i])
	r.note(func() string {
		return fmt.Sprintf("merge %s at %d: %s", dotsOf(msg.object), i, dotsOf(r.replicas[i].object))
	})
}

// check compares the siblings of s with the model. A missing sibling is a lost write. An extra
// sibling can come from a put that was applied twice: s has received one event, and knows only that
// the other was superseded. It learns that both are the same put when it receives the other event.
func (r *run) check(s state) error {
	return r.compare(s, r.model.alive(s.heard, r.puts), func(e int) bool { return r.puts[e].minus(s.heard) != 0 })
}

func (r *run) compare(s state, want events, mayStay func(e int) bool) error {
	var got events
	for _, sib := range s.object.Siblings {
		e := slices.Index(r.dots, sib.Dot)
		if e < 0 {
			return fmt.Errorf("sibling %v with value %d was never written", sib.Dot, sib.Value)
		}
		got |= one(e)
	}

	for e := range want.minus(got).each {
		return fmt.Errorf("%v (event %d) is lost", r.dots[e], e)
	}

	for e := range got.minus(want).each {
		if !mayStay(e) {
			return fmt.Errorf("%v (event %d) should be superseded", r.dots[e], e)
		}
	}

	return nil
}

func dotsOf(o object.Object) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s [", short(o.Vector))
	for i, s := range o.Siblings {
		if i > 0 {
			b.WriteByte(' ')
		}
		b.WriteString(short([]version.Dot{s.Dot}))
	}

	return b.String() + "]"
}

func short(dots []version.Dot) string {
	var parts []string
	for _, d := range dots {
		parts = append(parts, fmt.Sprintf("%c%d", 'A'+rune(d.Actor)-1, d.Seq))
	}
	return strings.Join(parts, ",")
}
