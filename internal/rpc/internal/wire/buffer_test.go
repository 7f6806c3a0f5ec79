package wire

import (
	"bytes"
	"testing"
)

func TestGrowKeepsContentsAndWastesAtMostHalf(t *testing.T) {
	for _, size := range []int{10, maxPooledBytes + 1, 1 << 20, 100 << 10, 1 << 20, 600 << 10, maxLargeBytes + 1} {
		b := NewBuffer(0)
		b.B = append(b.B, "start"...)
		b.B = Grow(b.B, size)
		if !bytes.HasSuffix(b.B, []byte("start")) || cap(b.B) < len(b.B)+size ||
			cap(b.B) > max(maxPooledBytes, 2*(len(b.B)+size)) {
			t.Errorf("growing by %d bytes gave %d of %d bytes", size, len(b.B), cap(b.B))
		}
		b.Release()
	}
}
