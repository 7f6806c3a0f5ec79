package oracle

import (
	"fmt"
	"strings"
	"time"
)

// A History is all that clients did. Its times count from the start of the run, on one clock.
type History struct {
	Calls []*Call
	// Timeout is what each request allows its node.
	Timeout time.Duration
	// Skew is the most by which the clocks of two nodes differ.
	Skew time.Duration
	// HintsOnly says that anti-entropy was off. Owners must then have every acknowledged
	// write in the end, but may differ in writes that failed.
	HintsOnly bool
}

// Begin adds a call and gives it its ID. The caller fills in the rest as it happens.
func (h *History) Begin(c Call, now time.Duration) *Call {
	c.ID, c.Began = len(h.Calls)+1, now
	h.Calls = append(h.Calls, &c)
	return &c
}

// Kind is what a call does.
type Kind string

// The kinds of calls.
const (
	Get    Kind = "get"
	Put    Kind = "put"
	Delete Kind = "delete"
	// Add increments a counter. To the oracle that is a put which replaces nothing, so
	// the deltas must be such that a sum tells how often each was counted.
	Add Kind = "add"
	// Drop drops a bucket. It is Strict if every member confirmed that, and otherwise One.
	Drop Kind = "drop"
)

// Level is how many replicas a call waits for.
type Level string

// The levels.
const (
	Strict Level = "strict" // a majority of the owners
	Sloppy Level = "sloppy" // as many nodes, with fallbacks
	One    Level = "one"    // one node
	Final  Level = "final"  // a read of one owner's copy, after the cluster has healed
)

// Outcome is what a client was told.
type Outcome uint8

// The outcomes.
const (
	Unknown Outcome = iota
	Acknowledged
	Refused // every node that was asked said that it had done nothing
)

// A Call is one operation of a client, with all its tries.
type Call struct {
	ID          int // from 1
	Client      string
	Kind        Kind
	Level       Level
	Bucket, Key string
	// Context is the ID of the call whose answer's context is sent along; 0 is one that
	// has seen nothing. A Plain write has no context at all.
	Context int
	Plain   bool
	TTL     time.Duration

	Began, Ended time.Duration
	Tries        []Try
	Outcome      Outcome
	// Repeated says that the write may have been carried out more than once, because the
	// client or a node tried again.
	Repeated bool
	// Values are the IDs of the writes that a get showed. Anything else is 0.
	Values []int
}

// A Try is one request.
type Try struct {
	Node   int
	Took   time.Duration
	Answer string // for people
	// Stalled says that the node was kept from running meanwhile.
	Stalled bool
}

// String is a line of a report.
func (c *Call) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "#%d %.3f-%.3f %s: %s %s %s/%s", c.ID, c.Began.Seconds(), c.Ended.Seconds(), c.Client, c.Level, c.Kind, c.Bucket, c.Key)
	switch {
	case c.Plain:
		b.WriteString(" without a context")
	case c.Context > 0:
		fmt.Fprintf(&b, " with the context of #%d", c.Context)
	}
	if c.TTL > 0 {
		fmt.Fprint(&b, " for ", c.TTL)
	}
	for _, t := range c.Tries {
		fmt.Fprintf(&b, "; n%d: %s", t.Node, t.Answer)
	}
	if c.Kind == Get && c.Outcome == Acknowledged {
		fmt.Fprint(&b, "; shows ", c.Values)
	}
	return b.String()
}

// Rule names what was violated.
type Rule string

// The rules that [History.Check] applies.
const (
	Lost        Rule = "lost"        // an acknowledged value is gone, and nothing can have replaced it
	Resurrected Rule = "resurrected" // a value is back that was replaced, deleted or dropped
	Stale       Rule = "stale"       // a strict read misses an acknowledged write
	Session     Rule = "session"     // a session goes back
	Invented    Rule = "invented"    // a value was never written, or its write was refused
	Siblings    Rule = "siblings"    // values stand side by side whose writes were not concurrent
	Expiry      Rule = "expiry"      // a value outlives its TTL
	Diverged    Rule = "diverged"    // owners differ in the end
	Deadline    Rule = "deadline"    // a node answers late, or not at all
)

// The rules that whoever runs the cluster applies.
const (
	Stuck    Rule = "stuck"    // the cluster does not heal, or does not purge what was deleted
	Failed   Rule = "failed"   // a node ends without a reason, or rejects a valid request
	Unsynced Rule = "unsynced" // a crash takes a write from a replica that had acknowledged it
	Copy     Rule = "copy"     // an outdated copy of a data directory is accepted
	Leak     Rule = "leak"     // a resource grows or is not given back; see [Growth]
)

// A Violation is a broken rule.
type Violation struct {
	Rule Rule
	Text string
	// Calls are those that show it.
	Calls []*Call
}

// String is the violation with one line for each of its calls.
func (v Violation) String() string {
	text := fmt.Sprintf("%s: %s", v.Rule, v.Text)
	for _, c := range v.Calls {
		text += "\n  " + c.String()
	}
	return text
}
