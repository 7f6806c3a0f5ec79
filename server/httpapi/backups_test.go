package httpapi

import (
	"encoding/json"
	"testing"
	"time"

	"starling/client"
)

// The routes themselves are tested with whole clusters, in test/e2e.
func TestBackupDocuments(t *testing.T) {
	at := client.Time{Time: time.Unix(1e9, 0)}
	some := []string{"x"}
	for schema, doc := range map[string]any{
		"Backups": client.Backups{
			Backups: []client.Backup{
				{State: client.BackupUnreadable}, {State: client.BackupDamaged, Unlisted: true},
				{
					State:             client.BackupComplete,
					Error:             "e",
					Began:             at,
					Updated:           at,
					SelectedBuckets:   some,
					KeyID:             "k",
					Unavailable:       some,
					PartitionsInDoubt: 1,
					KeysInDoubt:       1,
					Buckets:           []client.BackupBucket{{}},
				},
			},
		},
		"BackupJobs": client.BackupJobs{
			Unreachable: some,
			Jobs: []client.BackupJob{
				{State: client.JobRunning, Request: client.BackupRequest{Kind: client.JobCreate}},
				{
					State:       client.JobDone,
					Error:       "e",
					Backup:      "b",
					TotalKeys:   1,
					Merged:      1,
					Expired:     1,
					Failed:      1,
					Equal:       1,
					Kept:        1,
					LeftDeleted: 1,
					Deleted:     1,
					Pruned:      some,
					FreedBytes:  1,
					Notes:       some,
					Scheduled:   true,
					InDoubt:     1,
					Users: &client.RestoredUsers{
						Existing:            some,
						Removed:             some,
						RevokedUsers:        some,
						RevokedCertificates: some,
						Added: []client.RestoredUser{{
							Grants:   []client.Grant{{Right: client.RightBackup}},
							Password: true,
							Tokens:   some,
						}},
					},
					Request: client.BackupRequest{
						Kind:        client.JobRestore,
						Backup:      "b",
						At:          at,
						Buckets:     some,
						Full:        true,
						Undelete:    true,
						Overwrite:   true,
						Rewind:      true,
						Users:       true,
						Keep:        1,
						Cluster:     "c",
						KeepSeconds: 1,
						DryRun:      true,
					},
				},
			},
		},
	} {
		var value any
		text, _ := json.Marshal(doc)
		if err := json.Unmarshal(text, &value); err != nil {
			t.Fatal(err)
		}
		if err := openapi(t).Components.Schemas[schema].Value.VisitJSON(value); err != nil {
			t.Errorf("%s: %v", schema, err)
		}
	}
}
