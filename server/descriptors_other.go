//go:build !unix

package server

import "math"

// descriptorLimit: there is none that is known.
func descriptorLimit() uint64 { return math.MaxUint64 }

// openDescriptors is 0, as they cannot be counted.
func openDescriptors(int) int { return 0 }
