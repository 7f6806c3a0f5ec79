package server

import (
	"math"
	"testing"
)

func TestConnectionLimit(t *testing.T) {
	for _, tt := range []struct {
		wanted      int
		descriptors uint64
		want        int
	}{
		{8192, math.MaxUint64, 8192},
		{8192, 8192 + reservedDescriptors, 8192},
		{8192, 8191 + reservedDescriptors, 8191},
		{8192, 2 * reservedDescriptors, reservedDescriptors},
		{8192, 1024, 512},
		{100, 1024, 100},
		{8192, 1, 1},
		{8192, 0, 1},
	} {
		if got := connectionLimit(tt.wanted, tt.descriptors); got != tt.want {
			t.Errorf("%d wanted of %d descriptors: %d, want %d", tt.wanted, tt.descriptors, got, tt.want)
		}
	}
}
