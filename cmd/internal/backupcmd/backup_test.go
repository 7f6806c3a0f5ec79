package backupcmd

import (
	"testing"

	"starling/client"
)

func TestJobProgressLine(t *testing.T) {
	got := jobProgressLine(client.BackupJob{
		Request:   client.BackupRequest{Kind: client.JobCreate},
		Done:      1,
		Total:     4,
		Keys:      7,
		SentBytes: 2048,
	})
	if want := "[######------------------]  25% create: 7 keys, 2.0 KiB"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
