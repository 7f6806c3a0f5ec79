//go:build !unix

package server

import "math"

// descriptorLimit returns the maximum value, because the limit is unknown on this platform.
func descriptorLimit() uint64 { return math.MaxUint64 }

// openDescriptors returns 0, because open descriptors cannot be counted on this platform.
func openDescriptors(int) int { return 0 }
