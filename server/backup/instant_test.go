package backup

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"starling/client/admin"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/server/backup/archive"
	"starling/store"
	"starling/store/bucket"
	"starling/store/datatype/register"
	"starling/store/object"
)

// saved returns a backup and its live values by key.
func (s *site) saved(job admin.BackupJob) (admin.Backup, map[string]string) {
	s.t.Helper()
	a, err := archive.Open(*s.config, s.config.Targets[0])
	s.must(a, err)
	defer a.Close()

	m, err := a.Manifest(s.t.Context(), job.Backup, admin.BackupComplete)
	s.must(m, err)

	values := map[string]string{}
	for _, p := range m.Parts() {
		entries, err := a.Objects(s.t.Context(), p)
		s.must(entries, err)
		for _, e := range entries {
			if register.HasLedger(e.Object) {
				s.t.Errorf("a release without transactions would misread the key %s", e.Ref.Key)
			}
			for _, sibling := range register.VisibleValue(e.Object).Siblings {
				values[e.Ref.Key] += string(sibling.Value)
			}
		}
	}
	return m.Backup, values
}

// onRequest calls event before the nth request for a method is handled.
func (w *world) onRequest(method *rpc.Endpoint, n int, event func()) {
	w.before = func(m *rpc.Endpoint) {
		if m == method {
			if n--; n == 0 {
				event()
			}
		}
	}
}

func (w *world) openSnapshots() (n int) {
	for _, m := range w.members {
		for range m.snapshots.byID.Range {
			n++
		}
	}
	return n
}

func TestBackupIgnoresChangesAfterItsInstant(t *testing.T) {
	withFakeS3(t, "changes", func(s *site) {
		row, hinted := object.Ref{Bucket: "b", Key: "row"}, object.Ref{Bucket: "b", Key: "hinted"}
		s.hold(row, older, 0, 1, 2)
		s.must(s.store(4).Hints().Merge(s.id(0), hinted, older))

		var changedAt time.Time
		s.onRequest(inventoryMethod.Endpoint, 1, func() {
			changedAt = time.Now()
			s.hold(row, newer, 0, 1, 2)
			s.must(s.store(4).Hints().Drop(s.id(0), hinted, older.Hash(hinted.Bucket, hinted.Key)))
			s.drop(0)
			s.newEpoch(s.id(0))
			s.runner.opts.Replica.SetView(s.members[0].opts.Replica.View())
		})

		b, values := s.saved(s.succeeds(incremental))
		if fmt.Sprint(values) != "map[hinted:old row:old]" ||
			b.Instant.Before(b.Began.Time) || b.Instant.After(changedAt) {
			s.t.Errorf("the backup %+v has %v", b, values)
		}
		if n := s.openSnapshots(); n > 0 {
			s.t.Errorf("%d snapshots remain open", n)
		}
	})
}

func TestBackupTakesAnotherInstant(t *testing.T) {
	for name, test := range map[string]struct {
		method      *rpc.Endpoint
		event       func(*site)
		unavailable int
	}{
		"a member restarts": {method: readMethod.Endpoint, event: func(s *site) {
			for id := range s.members[0].snapshots.byID.Range {
				s.members[0].snapshots.close(id.(uint64))
			}
		}},
		"a member fails": {method: readMethod.Endpoint, unavailable: 1, event: func(s *site) {
			s.world.fails = map[ring.NodeID]error{s.id(0): rpc.ErrUnreachable}
		}},
		"the ring changes during the hold": {method: releaseMethod.Endpoint, event: func(s *site) {
			s.newEpoch(ring.NodeID{})
		}},
		"a hold ends before its release": {method: releaseMethod.Endpoint, event: func(s *site) {
			for _, k := range s.members[2].snapshots.byID.Range {
				k.(*keptSnapshot).release()
			}
		}},
	} {
		withFakeS3(t, name, func(s *site) {
			a, b := object.Ref{Bucket: "b", Key: "a"}, object.Ref{Bucket: "b", Key: "b"}
			s.hold(a, older, 0, 1, 2)
			s.onRequest(test.method, 1, func() {
				s.hold(a, newer, 0, 1, 2)
				s.hold(b, newer, 0, 1, 2)
				test.event(s)
			})

			backup, values := s.saved(s.succeeds(full))
			if fmt.Sprint(values) != "map[a:new b:new]" || backup.Keys != 2 ||
				backup.Instant.IsZero() || len(backup.Unavailable) != test.unavailable {
				s.t.Errorf("the backup %+v has %v", backup, values)
			}
		})
	}
}

// Only the last member has a write. Its probes are quick, but its holds are not.
func TestOnlyASlowMemberHoldsForLong(t *testing.T) {
	withFakeS3(t, "slow", func(s *site) {
		s.must(s.store(4).Hints().Merge(s.id(0), object.Ref{Bucket: "b", Key: "k"}, older))
		var holds atomic.Int64
		s.delay = func(to ring.NodeID, request any) time.Duration {
			q, isHold := request.(*holdRequest)
			switch {
			case !isHold || q.Snapshot == 0:
				return 0
			case to == s.id(4):
				return 5 * holdPatience
			case q.LimitMS > 2*toMS(holdPatience):
				s.t.Errorf("a healthy member may hold for %d ms", q.LimitMS)
			case to == s.id(0):
				holds.Add(1)
			}
			return 0
		}

		if b, values := s.saved(s.succeeds(full)); values["k"] != "old" || len(b.Unavailable) > 0 {
			s.t.Errorf("the backup %+v has %v", b, values)
		}
		if n := holds.Load(); n != 2 {
			s.t.Errorf("a healthy member has held %d times, want only in the first and the last attempt", n)
		}
	})
}

func TestBackupFailsIfNoInstantLasts(t *testing.T) {
	withFakeS3(t, "lost", func(s *site) {
		s.addKey("value")
		s.before = func(method *rpc.Endpoint) {
			for _, m := range s.members[:3] {
				for _, k := range m.snapshots.byID.Range {
					if method == rootMethod.Endpoint {
						k.(*keptSnapshot).Close()
					}
				}
			}
		}
		s.hold(object.Ref{Bucket: "other", Key: "k"}, older, 0, 1, 2) // Its leaf never matches the backup's.

		s.fails(full, "snapshots lasted until the backup had read it", store.ErrSnapshotEnded.Error())
		s.before = nil
		if job := s.succeeds(incremental); job.Keys != 0 {
			s.t.Errorf("the next backup has copied %d keys again", job.Keys)
		}
	})
}

// The backup could complete without the first owner, which has the only copy of a write.
func TestMemberWithoutSpaceIsNotSkipped(t *testing.T) {
	withFakeS3(t, "space", func(s *site) {
		s.hold(object.Ref{Bucket: "b", Key: "k"}, older, 0)
		s.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
			if q, ok := call.Request.(*rootRequest); ok && q.Snapshot != 0 && call.To == s.id(0) {
				return store.ErrSnapshotTooLarge
			}
			return next(ctx, call)
		})
		s.fails(full, "would fill the disk")
	})
}

func TestMemberOutlivesItsJob(t *testing.T) {
	inWorld(t, func(w *world) {
		m, r := w.members[0], w.members[0].opts.Replica
		q := holdRequest{Snapshot: 1, Map: mapDigest(r.View(), bucket.Registry{{Name: "other"}}), LimitMS: 100}
		if _, err := m.handleHold(w.t.Context(), q); err == nil {
			t.Error("a member holds for a job that knows other buckets")
		}

		q.Map = mapDigest(r.View(), r.Buckets())
		w.must(m.handleHold(w.t.Context(), q))
		w.must(r.Merge(object.Ref{Bucket: "b", Key: "k"}, r.PlacementHash(0), older))
		if _, err := m.handleRelease(w.t.Context(), 1); !errors.Is(err, errHoldExpired) {
			t.Errorf("a late release returns %v", err)
		}

		for range 3 {
			time.Sleep(snapshotLease / 2)
			w.must(m.handleRenew(w.t.Context(), renewRequest{Snapshot: 1}))
		}
		if time.Sleep(2 * snapshotLease); w.openSnapshots() > 0 {
			t.Error("the snapshot has outlived its lease")
		}
	})
}

func TestBackupDuringAnUpgradeHasNoInstant(t *testing.T) {
	withFakeS3(t, "upgrade", func(s *site) {
		s.runner.opts.OldMembers = func() []string { return []string{"n2"} }
		s.onRequest(holdMethod.Endpoint, 1, func() { s.t.Error("a member was asked to hold") })

		s.addKey("value")
		if b, _ := s.saved(s.succeeds(full, "not of one instant", "upgraded n2")); !b.Instant.IsZero() {
			s.t.Errorf("the backup has the instant %v", b.Instant)
		}
		s.expectRestores(1, "not of one instant")
	})
}

// applyStep returns the register that results from one step of a transaction that writes "new".
func (w *world) applyStep(base object.Object, step register.Step) (object.Object, register.Ballot) {
	ballot, _ := register.BallotsOf(base.Vector).Promised.NextTerm(1)
	p, err := register.NewProposal(base, ballot, 1)
	w.must(p, err)

	p.Epoch = step.Attempt.Epoch
	value := object.Sibling{Value: []byte("new"), Op: object.OpID{1}}
	r := p.Apply(&register.Call{Change: register.Change{Value: value, Step: &step}})
	w.must(nil, r.Err)
	return register.Accept(p).Request.Merge, r.Progress.Intent
}

// The row with the intent is the same in both backups, and the anchor's bucket is in neither.
func TestIntentFollowsItsAnchor(t *testing.T) {
	withFakeS3(t, "intent", func(s *site) {
		attempt := register.Attempt{ID: 1, Anchor: register.Key{Bucket: "a", Name: "anchor"}, Epoch: 1, StampMS: 1}
		locked, version := s.applyStep(object.Object{}, register.Step{Action: register.Lock, Attempt: attempt})
		s.hold(object.Ref{Bucket: "b", Key: "listed"}, locked, 0, 1, 2)
		s.hold(object.Ref{Bucket: "b", Key: "unlisted"}, locked, 0, 1, 2)

		barred, _ := s.applyStep(object.Object{}, register.Step{Action: register.Inquire, Attempt: attempt})
		s.hold(object.Ref{Bucket: "b", Key: "barred"}, barred, 0, 1, 2)

		committed, _ := s.applyStep(object.Object{}, register.Step{
			Action: register.Commit, Attempt: attempt,
			Intents: []register.IntentRef{{Key: register.Key{Bucket: "b", Name: "listed"}, Version: version}},
		})
		anchor := object.Ref{Bucket: "a", Key: "anchor"}
		s.onRequest(inventoryMethod.Endpoint, 1, func() { s.hold(anchor, committed, 1) })

		for i, want := range []string{"map[]", "map[listed:new]", "map[listed:new]"} {
			job := s.succeeds(incremental)
			if b, values := s.saved(job); fmt.Sprint(values) != want || b.Keys != int64(len(values)) {
				s.t.Errorf("backup %d has %v and counts %d keys, want %s", i, values, b.Keys, want)
			}
			if i == 2 && job.Keys > 0 {
				s.t.Errorf("a backup without changes has copied %d keys", job.Keys)
			}
		}
	})
}

func TestLatestBackupHasTheLatestInstant(t *testing.T) {
	var all []admin.Backup
	for _, seconds := range [][2]int64{{20, 21}, {10, 30}} {
		b := admin.Backup{ID: archive.NewID(time.Unix(seconds[0], 0)), State: admin.BackupComplete, Cluster: "c"}
		b.Instant.Time = time.Unix(seconds[1], 0)
		all = append(all, b)
	}

	if got, err := selectForRestore(all, admin.BackupRequest{}); err != nil || got.ID != all[1].ID {
		t.Errorf("the restore chooses the instant %v, with the error %v", got.Instant, err)
	}
}
