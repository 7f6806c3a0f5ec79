//go:build !seeded

package sim

// seeded says whether the runtime is the one of make sim. On the ordinary one a run does not
// replay, a disk takes no time, and a process can be neither paused nor starved.
const seeded = false

// process is the goroutines of one node.
type process struct{}

func (process) Do(f func())          { f() }
func (process) Pause(bool)           {}
func (process) Starve(uint32, int64) {}
func (process) Goroutines() int      { return 0 }

func seedRuntime(uint64) {}
