package backup

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/server/backup/archive"
)

// hide makes listings omit the keys that contain text.
func (s *fakeS3) hide(text string) {
	s.isHidden = func(key string) bool { return strings.Contains(key, text) }
}

func denyDeletes(r *http.Request, _ string) *http.Response {
	if r.Method == http.MethodDelete {
		return s3Error(403, "AccessDenied")
	}
	return nil
}

// expectPruneRejected checks that prunes fail with the phrase, and delete nothing.
func (s *site) expectPruneRejected(phrase string) {
	s.t.Helper()
	before := s.s3.keys("")
	s.fails(admin.BackupRequest{Kind: admin.JobPrune, Keep: 1, DryRun: true}, phrase)
	s.fails(keepOne, phrase)
	if after := s.s3.keys(""); !slices.Equal(before, after) {
		s.t.Fatalf("the prune changed the files from %v to %v", before, after)
	}
}

func TestIncompleteListings(t *testing.T) {
	const incomplete = "listing is incomplete"
	// On MinIO 2025-01-20, an object named "backups" hides the folder of that name.
	withFakeS3(t, "no manifest is listed", func(s *site) {
		s.backUp(incremental)
		s.backUp(incremental)
		s.s3.hide("backups/")
		s.expectPruneRejected(incomplete)
		s.expectRestores(2)

		index := s.s3.objects["runs/index"]
		delete(s.s3.objects, "runs/index")
		s.expectPruneRejected(incomplete)

		s.s3.objects["runs/index"] = index
		s.fails(incremental, incomplete)
	})

	// Only the index reveals a backup that has written no part of its own.
	withFakeS3(t, "a backup of unchanged data is not listed", func(s *site) {
		first := s.backUp(incremental)
		second := s.succeeds(incremental).Backup
		s.succeeds(admin.BackupRequest{Kind: admin.JobPrune, Backup: first})
		s.backUp(full)
		s.s3.hide(second)
		s.expectPruneRejected(incomplete)
	})

	withFakeS3(t, "only the leftover checkpoint of a backup is listed", func(s *site) {
		s.s3.fault = denyDeletes
		s.backUp(full)
		s.s3.fault = nil
		s.s3.hide("backups/")
		s.runner.opts.Now = func() time.Time { return time.Now().Add(2 * archive.AbandonAfter) }
		s.expectPruneRejected(incomplete)
		s.expectRestores(1)
	})

	withFakeS3(t, "the manifests have been moved away", func(s *site) {
		delete(s.s3.objects, manifestOf(s.backUp(full)))
		s.expectPruneRejected("lists no backup")
	})

	withFakeS3(t, "the last backup is removed on purpose", func(s *site) {
		s.succeeds(admin.BackupRequest{Kind: admin.JobPrune, Backup: s.backUp(full)})
		if left := s.s3.keys("parts/"); len(left) > 0 {
			s.t.Errorf("the prune left %v", left)
		}
	})

	for _, folder := range []string{"runs", "backups"} {
		withFakeS3(t, "the first backup is not listed in "+folder, func(s *site) {
			s.s3.hide(folder + "/")
			s.addKey("value")
			s.fails(full, incomplete, `an object named "`+folder)
		})
	}

	// On SeaweedFS 4.18 with versioning, a listing ends early once delete markers fill its first
	// page.
	withFakeS3(t, "no part is listed", func(s *site) {
		s.backUp(full)
		s.s3.hide("parts/")
		if job := s.succeeds(incremental, "listing omits 1 part"); job.Keys != 0 {
			s.t.Errorf("want the part reused: %+v", job)
		}
		s.succeeds(keepOne)
		s.expectStates("complete")
		s.expectRestores(1)
	})
}

func TestRequestsForMissingFilesFail(t *testing.T) {
	failMissing := func(s *site, status int, code string) {
		s.s3.fault = func(r *http.Request, key string) *http.Response {
			if r.Method == http.MethodGet && key != "" && s.s3.objects[key] == nil {
				return s3Error(status, code)
			}
			return nil
		}
	}

	// Amazon S3 documents this response for credentials that may not list the whole bucket.
	withFakeS3(t, "denied", func(s *site) {
		failMissing(s, 403, "AccessDenied")
		s.backUp(full)
		s.backUp(full)
		s.succeeds(keepOne)
		s.expectStates("complete")
		s.expectRestores(2)
	})

	withFakeS3(t, "server error", func(s *site) {
		first := s.backUp(full)
		s.backUp(full)
		delete(s.s3.objects, manifestOf(first))
		failMissing(s, 500, "InternalError")
		s.expectPruneRejected("does not report whether")
	})
}

// With versioning, the listing of versions shows the files that SeaweedFS 4.18 omits otherwise.
func TestListingOfVersions(t *testing.T) {
	for _, folder := range []string{"parts/", "runs/", "backups/"} {
		withFakeS3(t, folder, func(s *site) {
			s.s3.versioned = true
			s.s3.hide(folder)
			first := s.backUp(full)
			s.backUp(full)
			s.succeeds(keepOne)
			if left := s.s3.keys(first); len(left) > 0 {
				s.t.Errorf("the prune left %v", left)
			}
			s.expectRestores(2)

			// The manifest of an abandoned run must stay invisible, because its parts may be gone.
			s.s3.objects["runs/"+s.backUp(full)+".abandoned"] = new(s3Object)
			s.expectStates("complete")
		})
	}
}

func TestCredentialsWithoutDeletePermission(t *testing.T) {
	withFakeS3(t, "", func(s *site) {
		s.runner.opts.Cluster = func() string { return "0123456789abcdef" }
		s.s3.fault = denyDeletes
		s.addKey("value")
		s.must(nil, s.runSchedule(1))
		s.must(nil, s.runSchedule(1))
		s.fails(keepOne, "permission denied")
		s.expectStates("complete complete")

		// A node of another cluster prunes the target with better credentials.
		s.s3.fault = nil
		s.runner.opts.Cluster = func() string { return "other" }
		s.succeeds(keepOne, "other clusters (01234567)")
		s.fails(admin.BackupRequest{Kind: admin.JobPrune, Keep: 1, Cluster: "0"}, "does not identify")
		s.expectStates("complete complete")

		s.succeeds(admin.BackupRequest{Kind: admin.JobPrune, Keep: 1, Cluster: "01234567"})
		s.expectStates("complete")
		if left := s.s3.keys(".running"); len(left) > 0 {
			s.t.Errorf("the prune left %v", left)
		}
		s.expectRestores(1)
	})
}

// SeaweedFS 4.18, Garage 2.2.0, versitygw 1.8.0 and rclone 1.73.3 acknowledge an upload before they
// sync it, so a power failure can destroy a backup that has just finished.
func TestScheduleKeepsPreviousBackupUntilNewOneIsSynced(t *testing.T) {
	withFakeS3(t, "", func(s *site) {
		s.addKey("value")
		s.must(nil, s.runSchedule(1))
		s.addKey("value")

		before := s.s3.keys("parts/")
		time.AfterFunc(30*time.Second, func() {
			s.s3.mu.Lock()
			defer s.s3.mu.Unlock()
			for _, key := range s.s3.keys("parts/")[len(before):] {
				s.s3.objects[key].content = nil
			}
		})

		s.must(nil, s.runSchedule(1))
		s.expectStates("complete damaged")
	})
}

func TestDefaultTarget(t *testing.T) {
	withFakeS3(t, "", func(s *site) {
		s.backUp(full)
		if list, err := s.runner.List(s.t.Context(), ""); err != nil || len(list.Backups) != 1 {
			s.t.Errorf("got %+v, %v", list, err)
		}

		for kind, hasDefault := range map[admin.JobKind]bool{
			admin.JobVerify:  true,
			admin.JobPrune:   false,
			admin.JobRestore: true,
		} {
			j, err := s.runner.start(s.t.Context(), admin.BackupRequest{Kind: kind}, false)
			if (err == nil) != hasDefault {
				s.t.Fatalf("%s without a target: got %v", kind, err)
			} else if hasDefault {
				<-j.ended
				s.expect(j.report(), admin.JobDone)
			}
		}
	})
}

func TestPruneReportsOldVersions(t *testing.T) {
	for _, mayReadSettings := range []bool{true, false} {
		withFakeS3(t, "", func(s *site) {
			s.s3.fault = func(r *http.Request, _ string) *http.Response {
				if r.URL.Query().Has("versioning") && !mayReadSettings {
					return s3Error(403, "AccessDenied")
				}
				return nil
			}

			s.backUp(full)
			for _, s.s3.versioned = range []bool{false, true} {
				s.backUp(full)
				job := s.succeeds(keepOne)
				warns := len(job.Notes) == 1 && strings.Contains(job.Notes[0], "old versions")
				if warns != s.s3.versioned || warns != (job.FreedBytes == 0) {
					s.t.Errorf("with versioning %v: %+v", s.s3.versioned, job)
				}
			}
		})
	}
}
