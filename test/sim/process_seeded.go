//go:build seeded

package sim

import "runtime"

// The tag is set by package search, which also adds these names to the runtime.
const seeded = true

type process = runtime.SimProcess

func seedRuntime(seed uint64) { runtime.SimSeed(seed) }
