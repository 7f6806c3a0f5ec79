package oracle

import (
	"fmt"
	"slices"
)

// Growth judges three or more samples of a resource, taken at equal intervals under the same
// load. In their first third caches may fill. The median of the last third must exceed that of
// the second by no more than a twentieth, plus noise.
func Growth(resource string, samples []int64, noise int64) []Violation {
	third := len(samples) / 3
	median := func(from int) int64 { return slices.Sorted(slices.Values(samples[from : from+third]))[third/2] }
	before, after := median(len(samples)-2*third), median(len(samples)-third)
	if after <= before+before/20+noise {
		return nil
	}
	return []Violation{{Rule: Leak, Text: fmt.Sprintf("%s grew from %d to %d: %v", resource, before, after, samples)}}
}
