package backupcmd

import (
	"testing"
	"time"

	"starling/client/admin"
)

func TestJobProgressLine(t *testing.T) {
	got := jobProgressLine(admin.BackupJob{
		Request:   admin.BackupRequest{Kind: admin.JobCreate},
		Done:      1,
		Total:     4,
		Keys:      7,
		SentBytes: 2048,
	}, 2*time.Second)
	if want := "[######------------------]  25% create: 7 keys, 2.0 KiB, 3 keys/s, about 6 s left"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
