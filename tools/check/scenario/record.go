package scenario

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"starling/tools/check/oracle"
)

// A Result is how a run went.
type Result struct {
	Violations []oracle.Violation
	// Digest is a hash of the timeline, which is equal only for runs that were the same.
	Digest uint64
	// Counts says how often some things happened: a search in which nothing does finds nothing.
	Counts map[string]int
}

// A Recorder writes the timeline of a run, and gathers its result. It is safe for concurrent use.
type Recorder struct {
	now    func() time.Duration
	mu     sync.Mutex
	out    io.Writer
	digest *xxhash.Digest
	result Result
}

// NewRecorder returns a recorder that stamps each line with now.
func NewRecorder(timeline io.Writer, now func() time.Duration) *Recorder {
	digest := xxhash.New()
	return &Recorder{now: now, out: io.MultiWriter(digest, timeline), digest: digest, result: Result{Counts: map[string]int{}}}
}

// Now is the time since the run began.
func (r *Recorder) Now() time.Duration { return r.now() }

// Notef adds a line to the timeline.
func (r *Recorder) Notef(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintf(r.out, "%10.6f %s\n", r.now().Seconds(), fmt.Sprintf(format, args...))
}

// Count adds to one of [Result.Counts].
func (r *Recorder) Count(what string, n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.Counts[what] += n
}

// End ends a call.
func (r *Recorder) End(c *oracle.Call, outcome oracle.Outcome) {
	c.Outcome, c.Ended = outcome, r.now()
	r.Notef("%v", c)
	if outcome == oracle.Acknowledged {
		r.Count("calls answered", 1)
	} else {
		r.Count("calls failed", 1)
	}
}

// Violatef reports a violation that no history shows.
func (r *Recorder) Violatef(rule oracle.Rule, format string, args ...any) {
	r.Report(oracle.Violation{Rule: rule, Text: fmt.Sprintf(format, args...)})
}

// Report adds violations to the result.
func (r *Recorder) Report(violations ...oracle.Violation) {
	for _, v := range violations {
		r.Notef("VIOLATION %v", v)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.Violations = append(r.result.Violations, violations...)
}

// Result is how the run has gone so far.
func (r *Recorder) Result() Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	return Result{slices.Clone(r.result.Violations), r.digest.Sum64(), maps.Clone(r.result.Counts)}
}
