//go:build !seeded

package sim

// seeded reports whether the tests use the deterministic runtime that make sim builds. On the
// standard runtime, runs are not reproducible, disks have no latency, and processes cannot be
// paused or starved of CPU.
const seeded = false

// process groups the goroutines of one node.
type process struct{}

func (process) Do(f func())          { f() }
func (process) Pause(bool)           {}
func (process) Starve(uint32, int64) {}
func (process) Goroutines() int      { return 0 }

func seedRuntime(uint64) {}
