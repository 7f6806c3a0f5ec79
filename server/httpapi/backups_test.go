package httpapi

import (
	"encoding/json"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
)

// The routes themselves are tested with whole clusters, in test/e2e.
func TestBackupDocuments(t *testing.T) {
	at := client.Time{Time: time.Unix(1e9, 0)}
	some := []string{"x"}
	for schema, doc := range map[string]any{
		"Backups": admin.Backups{
			Backups: []admin.Backup{
				{State: admin.BackupUnreadable}, {State: admin.BackupDamaged, Unlisted: true},
				{
					State:             admin.BackupComplete,
					Error:             "e",
					Began:             at,
					Updated:           at,
					SelectedBuckets:   some,
					KeyID:             "k",
					Unavailable:       some,
					PartitionsInDoubt: 1,
					KeysInDoubt:       1,
					Buckets:           []admin.BackupBucket{{}},
				},
			},
		},
		"BackupJobs": admin.BackupJobs{
			Unreachable: some,
			Jobs: []admin.BackupJob{
				{State: admin.JobRunning, Request: admin.BackupRequest{Kind: admin.JobCreate}},
				{
					State:       admin.JobDone,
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
					Users: &admin.RestoredUsers{
						Existing:            some,
						Removed:             some,
						RevokedUsers:        some,
						RevokedCertificates: some,
						Added: []admin.RestoredUser{{
							Grants:   []admin.Grant{{Right: admin.RightBackup}},
							Password: true,
							Tokens:   some,
						}},
					},
					Request: admin.BackupRequest{
						Kind:        admin.JobRestore,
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
			t.Errorf("the document does not match the schema %s: %v", schema, err)
		}
	}
}
