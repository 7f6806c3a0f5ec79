package admin

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"starling/client"
)

// survivingNode is a node that cannot reach n1, and finishes any job at once.
func survivingNode(w http.ResponseWriter, r *http.Request) {
	var doc any = BackupJobs{Unreachable: []string{"n1"}}
	if r.Method == http.MethodPost {
		job := BackupJob{Node: "n2", State: JobDone}
		_ = json.NewDecoder(r.Body).Decode(&job.Request)
		doc = job
	}
	_ = json.NewEncoder(w).Encode(doc)
}

func TestRestoreWithUnresponsiveNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClient(t, client.Options{
			Endpoints:   []string{"n2:4700"},
			DisableRing: true,
			HTTPClient:  httptest.NewTestServer(t, http.HandlerFunc(survivingNode)).Client(),
		})

		begun := BackupJob{
			Node:    "n1",
			State:   JobRunning,
			Backup:  "B1",
			Request: BackupRequest{Kind: JobRestore, At: client.Time{Time: time.Now()}},
		}

		if job, err := c.AwaitBackupJob(t.Context(), begun, func(BackupJob) {}); err != nil ||
			job.Request.Backup != "B1" || !job.Request.At.IsZero() {
			t.Errorf("want another node to resume the same backup: %+v, %v", job, err)
		}

		begun.Request.Rewind = true
		if job, err := c.AwaitBackupJob(t.Context(), begun, func(BackupJob) {}); err == nil || job.Node != "n1" {
			t.Errorf("want no second rewind while the first may still be running: %+v, %v", job, err)
		}
	})
}
