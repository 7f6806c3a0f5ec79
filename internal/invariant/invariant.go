// Package invariant checks invariants while tests and the simulator run, and records which rare
// branches they reach. Both need the build tag "assertions", and compile to nothing without it. The
// tag is not called "invariants", because that tag also enables Pebble's much slower checks.
//
// An assertion stands behind the constant [Enabled], so that the compiler removes its condition
// too:
//
//	if invariant.Enabled && !next.Vector.Descends(old.Vector) {
//		invariant.Failf("store: the vector of %v has shrunk", ref)
//	}
//
// An assertion must have no side effects, and must hold under every fault that Starling tolerates.
// Bad input and damaged disks are errors, and must not fail an assertion.
package invariant

import (
	"fmt"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
)

// Failf reports a violated invariant. It writes the message and the stack to the standard error,
// and ends the process unless a [Recording] is active. It does not panic, because servers recover
// from panics, and a test could then mistake the violation for a failed request.
func Failf(format string, args ...any) {
	message := fmt.Sprintf(format, args...)

	r := active.Load()
	if r == nil || r.addFailure(message) {
		fmt.Fprintf(os.Stderr, "invariant violated: %s\n%s", message, debug.Stack())
	}
	if r == nil {
		os.Exit(2)
	}
}

// Rare marks a branch that only an unusual order of events reaches. name must be a string literal,
// because the simulator's search finds the marks in the source.
func Rare(name string) {
	if Enabled {
		active.Load().addBranch(name)
	}
}

// A Recording collects the calls of [Failf] and [Rare] in the whole process.
type Recording struct {
	mu      sync.Mutex
	failure string
	reached map[string]bool
}

var active atomic.Pointer[Recording]

// Record starts a recording. Until it is stopped, the process continues after a violation.
func Record() *Recording {
	r := &Recording{reached: map[string]bool{}}
	active.Store(r)
	return r
}

// Stop ends the recording. It returns the message of the first violation, or "" if there was none,
// and the set of the rare branches that were reached.
func (r *Recording) Stop() (failure string, reached map[string]bool) {
	active.CompareAndSwap(r, nil)

	r.mu.Lock()
	defer r.mu.Unlock()

	reached, r.reached = r.reached, map[string]bool{}
	return r.failure, reached
}

func (r *Recording) addFailure(message string) (isFirst bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if isFirst = r.failure == ""; isFirst {
		r.failure = message
	}
	return isFirst
}

// addBranch does nothing if r is nil.
func (r *Recording) addBranch(name string) {
	if r == nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.reached[name] = true
}
