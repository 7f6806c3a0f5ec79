//go:build seeded

package sim

import "runtime"

// Package search sets the seeded build tag, and adds SimProcess and SimSeed to the runtime.
const seeded = true

type process = runtime.SimProcess

func seedRuntime(seed uint64) { runtime.SimSeed(seed) }
