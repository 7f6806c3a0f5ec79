package server

import (
	"testing"

	"starling/client/admin"
)

func TestMemberIsShortOfSpaceBeforeItsTransfersPause(t *testing.T) {
	const mib = 1 << 20
	for free, want := range map[int64]bool{-1: false, 0: true, 400 * mib: true, 500 * mib: false} {
		vitals := &admin.Vitals{
			DiskFreeBytes:  free,
			DiskTotalBytes: 1000 * mib,
			DiskFloorBytes: 256 * mib,
			DiskUsedBytes:  100 * mib,
		}
		if got := isShortOfSpace(admin.NodeHealth{Vitals: vitals}); got != want {
			t.Errorf("with %d bytes free, isShortOfSpace returned %v", free, got)
		}
	}

	if isShortOfSpace(admin.NodeHealth{}) {
		t.Error("a member that has not reported counts as short of space")
	}
}
