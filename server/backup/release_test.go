package backup

// These tests use backups that earlier releases have taken; see testdata/take-backups.sh.

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/client/admin"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
	"starling/store/version"
)

// upgradedSite is a cluster whose target holds the backups of an earlier release.
type upgradedSite struct {
	*site
	release string
	// unencrypted, encrypted and latest are the old backups. latest builds on encrypted.
	unencrypted, encrypted, latest admin.Backup
	log                            bytes.Buffer
	// users and credentials are the arguments of the last restore of users.
	users, credentials []byte
}

// withOldBackups runs a subtest for each release. The cluster is empty, and did not take the
// backups.
func withOldBackups(t *testing.T, test func(s *upgradedSite)) {
	for _, release := range []string{"29fc7d5", "011c81ce", "fca1bdaf", "621a00f9"} {
		t.Run(release, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Until(time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC))) // The backups must be in the past.
				test(newUpgradedSite(newWorld(t), release))
			})
		})
	}
}

func newUpgradedSite(w *world, release string) *upgradedSite {
	s := &upgradedSite{site: newSite(w, "http://s3.example.com", "s3://bucket"), release: release}
	s.s3 = &fakeS3{objects: map[string]*s3Object{}}
	s.must(nil, s.unpack("testdata/"+release+".tar.gz"))

	s.config.S3Transport = s.s3
	s.config.KeyFile = filepath.Join(w.t.TempDir(), "key")
	s.must(nil, os.WriteFile(s.config.KeyFile, fmt.Appendf(nil, "%064d\nnone\n", 1), 0o600))

	o := &s.runner.opts
	w.newEpoch(ring.NodeID{})
	o.Buckets, o.Users, o.Registers = s, s, emptyBuckets{}
	o.Logger = slog.New(slog.NewTextHandler(&s.log, nil))

	s.expectStates("complete complete complete")
	list, err := s.runner.List(w.t.Context(), "s3://bucket")
	s.must(list, err)
	s.unencrypted, s.encrypted, s.latest = list.Backups[0], list.Backups[1], list.Backups[2]
	return s
}

// unpack uploads the files of a .tar.gz to the target.
func (s *upgradedSite) unpack(file string) error {
	compressed, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	plain, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return err
	}

	for files := tar.NewReader(plain); ; {
		header, err := files.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		content, err := io.ReadAll(files)
		if err != nil {
			return err
		}
		if header.Typeflag == tar.TypeReg {
			s.s3.objects[path.Clean(header.Name)] = &s3Object{content: content}
		}
	}
}

func (s *upgradedSite) ChangeBuckets(
	_ context.Context, change func(bucket.Registry) (bucket.Registry, error),
) (bucket.Registry, []ring.NodeID, error) {
	next, err := change(s.runner.opts.Replica.Buckets())
	if err == nil {
		for _, m := range append(s.members, s.runner) {
			m.opts.Replica.SetBuckets(next)
		}
	}
	return next, nil, err
}

func (s *upgradedSite) BackUpUsers(context.Context) (users, credentials []byte) { return nil, nil }

func (s *upgradedSite) RestoreUsers(
	_ context.Context, users, credentials []byte, _ bool,
) (admin.RestoredUsers, []ring.NodeID, error) {
	s.users, s.credentials = users, credentials
	return admin.RestoredUsers{}, nil, nil
}

// emptyBuckets reports that no bucket has keys.
type emptyBuckets struct{ noRegisters }

func (emptyBuckets) Empty(context.Context, string) (bool, error) { return true, nil }

func (s *upgradedSite) openTarget() *archive.Archive {
	a, err := archive.Open(*s.config, "s3://bucket")
	s.must(a, err)
	s.t.Cleanup(a.Close)
	return a
}

// becomeSource gives the cluster the ID of the cluster that took the old backups.
func (s *upgradedSite) becomeSource() {
	s.runner.opts.Cluster = func() string { return s.latest.Cluster }
}

// expectValues checks keys, which are given as BUCKET/KEY, against their sorted values.
func (s *upgradedSite) expectValues(want map[string]string) {
	s.t.Helper()
	for name, want := range want {
		name, key, _ := strings.Cut(name, "/")
		b := s.runner.opts.Replica.Buckets().Find(name)
		o, err := s.store(0).Get(object.Ref{Bucket: b.StoredName(), Key: key})
		s.must(o, err)

		var values []string
		for _, sibling := range datatype.Read(b.Properties.Mode, o, time.Now().UnixMilli()).Live {
			values = append(values, string(sibling.Value))
		}

		slices.Sort(values)
		if got := strings.Join(values, " "); got != want {
			s.t.Errorf("%s/%s is %q, want %q", name, key, got, want)
		}
	}
}

// latestValues is the content of the latest old backup.
var latestValues = map[string]string{
	"plain/kept":    "old",
	"plain/changed": "new",
	"plain/added":   "new",
	"plain/deleted": "",
	"plain/both":    "left right",
	"hits/home":     "42",
	"hits/dropped":  "",
	"tuned/k":       "old",
}

func TestOldBackupsRestore(t *testing.T) {
	withOldBackups(t, func(s *upgradedSite) {
		if s.latest.NewBytes == s.latest.StoredBytes || s.latest.KeyID == "" || s.unencrypted.KeyID != "" {
			s.t.Fatalf("the backups are not the intended ones: %+v and %+v", s.unencrypted, s.latest)
		}
		s.succeeds(verifyAll)

		if job := s.succeeds(admin.BackupRequest{Kind: admin.JobRestore}); job.Keys != s.latest.Keys {
			s.t.Errorf("got %+v, want %d keys", job, s.latest.Keys)
		}
		s.expectValues(latestValues)

		want := bucket.Properties{Mode: datatype.LWW, Level: "one", MaxValueBytes: 4096}
		if got := s.runner.opts.Replica.Buckets().Find("tuned").Properties; got != want {
			s.t.Errorf("bucket tuned has the properties %+v, want %+v", got, want)
		}

		s.succeeds(admin.BackupRequest{
			Kind:    admin.JobRestore,
			Backup:  s.unencrypted.ID,
			Buckets: []string{"plain=copy", "hits=count"},
			Prefix:  new("de"),
		})
		s.expectValues(map[string]string{"copy/deleted": "old", "copy/kept": "", "count/home": ""})

		s.succeeds(admin.BackupRequest{Kind: admin.JobRestore, Backup: s.encrypted.ID, Rewind: true})
		s.expectValues(map[string]string{"plain/changed": "old", "plain/added": "", "hits/home": "40"})
	})
}

// The first write has the sequence number 1 in 29fc7d5, and 2 in 011c81ce, although the files of
// both have format 1. It ends up with 2 only if each is converted by its own rules.
func TestOldBackupsAreToldApart(t *testing.T) {
	withOldBackups(t, func(s *upgradedSite) {
		a := s.openTarget()
		m, err := a.Manifest(s.t.Context(), s.latest.ID, admin.BackupComplete)
		s.must(m, err)

		var numbers []uint64
		for _, p := range m.Parts() {
			entries, err := a.Objects(s.t.Context(), p.Whole())
			s.must(entries, err)
			for _, e := range entries {
				numbers = append(numbers, e.Object.Siblings[0].Dot.Seq)
			}
		}

		if slices.Min(numbers) != version.SeqStep {
			s.t.Errorf("got the sequence numbers %v, want them to start at %d", numbers, version.SeqStep)
		}
	})
}

func TestOldBackupsHaveUsers(t *testing.T) {
	withOldBackups(t, func(s *upgradedSite) {
		request := admin.BackupRequest{Kind: admin.JobRestore, Users: true, DryRun: true}
		if s.release == "29fc7d5" {
			s.fails(request, "its release did not back up users")
			return
		}

		s.succeeds(request)
		if !bytes.Contains(s.users, []byte("read plain")) || !bytes.Contains(s.credentials, []byte("shop")) {
			s.t.Errorf("got the users %q and the credentials %q", s.users, s.credentials)
		}
	})
}

func TestConversionIsReported(t *testing.T) {
	withOldBackups(t, func(s *upgradedSite) {
		const note = "Bucket best had conflicts=max, which no longer exists"
		job := s.succeeds(admin.BackupRequest{Kind: admin.JobRestore, Buckets: []string{"plain"}})
		if len(job.Notes) != 1 || !strings.Contains(job.Notes[0], "not of one instant") {
			s.t.Errorf("the restore of another bucket has the notes %q", job.Notes)
		}
		if s.release == "621a00f9" { // It no longer had the mode.
			return
		}

		s.succeeds(admin.BackupRequest{Kind: admin.JobRestore, DryRun: true}, note)
		if !strings.Contains(s.log.String(), `change="`+note) {
			s.t.Errorf("the log lacks the change:\n%s", &s.log)
		}

		s.succeeds(admin.BackupRequest{Kind: admin.JobRestore}, note)
		s.expectValues(map[string]string{"best/score": "7"})
	})
}

func TestNewBackupsShareTargetWithOldOnes(t *testing.T) {
	withOldBackups(t, func(s *upgradedSite) {
		s.becomeSource()
		s.succeeds(admin.BackupRequest{Kind: admin.JobRestore, Undelete: true})

		// With the old number of partitions, the old parts would otherwise be inherited.
		a := s.openTarget()
		run := admin.Backup{ID: archive.NewID(time.Now()), Cluster: s.latest.Cluster, Error: "ended"}
		run.Updated.Time = time.Now()
		if base, err := a.Begin(s.t.Context(), run, func(string) bool { return true }); base != nil || err != nil {
			s.t.Fatalf("a new backup builds on %+v, %v", base, err)
		}

		time.Sleep(time.Second)
		create := admin.BackupRequest{Kind: admin.JobCreate}
		first := s.succeeds(create)
		time.Sleep(time.Second)
		if second := s.succeeds(create); first.Keys != s.latest.Keys || second.Keys != 0 {
			s.t.Errorf("the new backups uploaded %d and %d keys, want %d and 0", first.Keys, second.Keys, s.latest.Keys)
		}

		// The latest old backup stays, and still needs parts of the backup before it.
		s.succeeds(admin.BackupRequest{Kind: admin.JobPrune, Keep: 3})
		s.expectStates("complete complete complete")
		s.succeeds(verifyAll)
		if len(s.s3.keys(s.unencrypted.ID)) > 0 || len(s.s3.keys("parts/"+s.encrypted.ID)) == 0 {
			s.t.Errorf("the target has %q", s.s3.keys(""))
		}

		for i, id := range []string{s.latest.ID, first.Backup} {
			name := fmt.Sprint("copy", i)
			s.succeeds(admin.BackupRequest{Kind: admin.JobRestore, Backup: id, Buckets: []string{"plain=" + name}})
			s.expectValues(map[string]string{name + "/kept": "old", name + "/changed": "new"})
		}

		s.succeeds(keepOne)
		s.succeeds(verifyAll)
		if left := slices.Concat(s.s3.keys(s.encrypted.ID), s.s3.keys(s.latest.ID)); len(left) > 0 {
			s.t.Errorf("the prune has left %q", left)
		}
	})
}

// 29fc7d5 marked a damaged part with a file next to it.
func TestOldDamageMarkerCounts(t *testing.T) {
	withOldBackups(t, func(s *upgradedSite) {
		marker := "parts/" + s.latest.ID + "-1.damaged"
		s.s3.objects[marker] = &s3Object{}
		s.succeeds(admin.BackupRequest{Kind: admin.JobPrune, Backup: s.unencrypted.ID})

		restore := admin.BackupRequest{Kind: admin.JobRestore}
		if job := s.fails(restore, "was skipped"); job.Backup != s.encrypted.ID {
			s.t.Errorf("got %+v, want the backup before the damaged one", job)
		}

		s.succeeds(verifyAll, "intact now")
		if job := s.succeeds(restore); job.Backup != s.latest.ID {
			s.t.Errorf("got %+v, want the verified backup", job)
		}
	})
}
