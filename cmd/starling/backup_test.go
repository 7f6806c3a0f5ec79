package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/cmd/internal/clitest"
)

// TestBackupCommands checks the requests and the output of each command.
func TestBackupCommands(t *testing.T) {
	at := client.Time{Time: time.Date(2027, 1, 4, 3, 0, 0, 0, time.UTC)}
	backup := admin.Backup{
		ID:                "B1",
		State:             admin.BackupComplete,
		Cluster:           "0123456789abcdef",
		Node:              "n1",
		Scheduled:         true,
		Began:             at,
		Instant:           at,
		Updated:           at,
		KeyID:             "k",
		Unavailable:       []string{"n3"},
		MaxUnavailable:    1,
		PartitionsInDoubt: 2,
		KeysInDoubt:       1,
		Keys:              12,
		StoredBytes:       4096,
		NewBytes:          1024,
		Buckets:           []admin.BackupBucket{{Name: "carts", Conflicts: "map", Keys: 12, Bytes: 9000}},
	}

	requests := make(chan []byte, 1)
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		job := admin.BackupJob{
			ID:           "J1",
			Node:         "n1",
			Request:      admin.BackupRequest{Kind: admin.JobCreate, Target: "/b"},
			State:        admin.JobDone,
			Backup:       "B1",
			Instant:      at,
			Done:         2,
			Total:        2,
			Keys:         12,
			ReadBytes:    9000,
			FetchedBytes: 4096,
			SentBytes:    1024,
			TotalKeys:    27,
			Merged:       4,
			Equal:        1,
			Kept:         2,
			LeftDeleted:  3,
			Expired:      5,
		}

		var doc any = &job
		switch r.Method + " " + r.URL.RequestURI() {
		case "GET /v1/cluster":
			doc = admin.Cluster{}
		case "GET /v1/backups?target=%2Fb", "GET /v1/backups?target=":
			damaged := admin.Backup{
				ID:       "B0",
				State:    admin.BackupDamaged,
				Cluster:  backup.Cluster,
				Error:    "1 of its 2 parts is missing or damaged",
				Unlisted: true,
			}

			doc = admin.Backups{
				Backups: []admin.Backup{
					damaged, backup, {ID: "B2", State: admin.BackupUnfinished, Error: "it was canceled"},
				},
			}
		case "GET /v1/backups/latest?target=%2Fb":
			doc = backup
		case "GET /v1/backup-jobs":
			doc = admin.BackupJobs{Jobs: []admin.BackupJob{job}, Unreachable: []string{"n3"}}
		case "POST /v1/backup-jobs":
			body, _ := io.ReadAll(r.Body)
			requests <- body
			_ = json.Unmarshal(body, &job.Request)

			if job.Request.Backup == "bad" {
				job.State = admin.JobFailed
				job.Error = "1 file is damaged"
				job.Notes = []string{"parts/x.part is damaged."}
			} else if job.Request.Kind == admin.JobPrune {
				job.Pruned = []string{"B0"}
				job.FreedBytes = 2048
			} else if job.Request.Users {
				job.InDoubt, job.Users = 1, &admin.RestoredUsers{
					Added: []admin.RestoredUser{{Name: "idle"}, {
						Name:     "shop",
						Password: true,
						Tokens:   []string{"T1"},
						Grants:   []admin.Grant{admin.ParseGrant("read carts"), admin.ParseGrant("write carts")},
					}},
					Existing:            []string{"admin"},
					Removed:             []string{"eve"},
					RevokedUsers:        []string{"bob"},
					RevokedCertificates: []string{"F1"},
				}
			}
		}
		_ = json.NewEncoder(w).Encode(doc)
	}))
	defer node.Close()

	var transcript strings.Builder
	for _, line := range []string{
		"backup create /b --bucket carts --full", "backup ls /b",
		"backup show /b", "backup verify /b", "backup verify /b --backup bad",
		"backup prune /b --keep 2", "backup prune /b --keep 2 --keep-for 1h --yes",
		"backup ls", "backup create", "backup prune --yes",
		"backup prune /b --keep 1 --cluster 01234567 --yes", "backup status", "backup cancel J1",
		"restore /b --rewind", "restore /b --users --yes",
		"restore /b --dry-run --bucket carts=old --at 2027-01-04T10:00:00+01:00",
		"restore /b --yes --backup B1 --undelete --overwrite --rewind",
		"restore /b --yes --bucket=", "restore /b --yes --backup=",
	} {
		got := newCLI(t, node.URL).run(strings.Fields(line)...)
		fmt.Fprintf(&transcript, "$ starling %s\n", line)
		if len(requests) > 0 {
			fmt.Fprintf(&transcript, "> %s\n", <-requests)
		}
		fmt.Fprintf(&transcript, "%s%sexit %d\n\n", got.out, got.err, got.code)
	}

	clitest.Golden(t, "backup.txt", transcript.String())
}

func TestTimeoutCancelsAJobThatIsStuck(t *testing.T) {
	job := admin.BackupJob{ID: "J1", Node: "n1", State: admin.JobRunning, Error: "n2 is down"}
	var isCanceled atomic.Bool
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var doc any = job
		switch {
		case r.URL.Path == "/v1/cluster":
			doc = admin.Cluster{}
		case r.Method == http.MethodGet:
			doc = admin.BackupJobs{Jobs: []admin.BackupJob{job}}
		case r.Method == http.MethodDelete:
			isCanceled.Store(true)
		}
		_ = json.NewEncoder(w).Encode(doc)
	}))
	defer node.Close()

	got := newCLI(t, node.URL).run("backup", "verify", "/b", "--timeout", "2s")
	if !strings.Contains(got.err, "longer than --timeout: n2 is down") || !isCanceled.Load() {
		t.Errorf("got %+v, and canceled is %v", got, isCanceled.Load())
	}
}
