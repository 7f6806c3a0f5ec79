package backup

// This file is a member's part in taking an instant: it holds its writes, takes a snapshot, and
// keeps that snapshot for the job.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"starling/internal/rpc"
	"starling/ring"
	"starling/store"
	"starling/store/bucket"
	"starling/store/replica"
)

// A member closes a snapshot that its job has not renewed for snapshotLease.
const snapshotLease, renewalInterval = 30 * time.Second, 5 * time.Second

var (
	errNoSnapshot  = errors.New("the member no longer has the backup's snapshot")
	errHoldExpired = errors.New("the member resumed its writes before it was released")
)

// A keptSnapshot is a snapshot that a member keeps for a job.
type keptSnapshot struct {
	*store.Snapshot
	// placements and changes are the replica's view and change count when the hold began.
	placements *ring.View
	changes    uint64
	release    func() bool
	lease      *time.Timer
}

// keptSnapshots holds a member's snapshots by their IDs.
type keptSnapshots struct{ byID sync.Map }

func (all *keptSnapshots) find(id uint64) (*keptSnapshot, error) {
	if k, ok := all.byID.Load(id); ok {
		return k.(*keptSnapshot), nil
	}
	return nil, errNoSnapshot
}

func (all *keptSnapshots) close(id uint64) {
	if found, ok := all.byID.LoadAndDelete(id); ok {
		k := found.(*keptSnapshot)
		k.lease.Stop()
		k.release()
		k.Close()
	}
}

// mapDigest returns a hash of all that a backup uses of the cluster map.
func mapDigest(v *ring.View, buckets bucket.Registry) uint64 {
	b := buckets.Append(nil)
	for _, m := range v.Ring().Members() {
		b = append(b, m.ID[:]...)
	}
	for pl := range v.Placements() {
		b = binary.BigEndian.AppendUint64(b, pl.Hash)
	}
	return xxhash.Sum64(b)
}

func (s *Service) handleHold(ctx context.Context, q holdRequest) (_ struct{}, err error) {
	r := s.opts.Replica
	k := &keptSnapshot{changes: r.ChangeCount(), placements: r.View()}
	switch {
	case k.placements == nil:
		return struct{}{}, replica.ErrNoView
	case q.Snapshot != 0 && mapDigest(k.placements, r.Buckets()) != q.Map:
		return struct{}{}, fmt.Errorf("%w: the cluster maps differ", replica.ErrStaleRing)
	}

	if k.release, err = r.Hold(ctx, time.Duration(q.LimitMS)*time.Millisecond); err != nil {
		return struct{}{}, err
	}
	if q.Snapshot != 0 {
		k.Snapshot, err = r.Snapshot()
	}
	if k.Snapshot == nil {
		k.release()
		return struct{}{}, err
	}

	k.lease = time.AfterFunc(snapshotLease, func() { s.snapshots.close(q.Snapshot) })
	if _, exists := s.snapshots.byID.LoadOrStore(q.Snapshot, k); exists {
		k.lease.Stop()
		k.release()
		k.Close()
		return struct{}{}, fmt.Errorf("%w: the snapshot exists already", rpc.ErrInvalid)
	}
	return struct{}{}, nil
}

// handleRelease resumes the writes. It succeeds only if the snapshot has been current until now.
func (s *Service) handleRelease(_ context.Context, id uint64) (struct{}, error) {
	k, err := s.snapshots.find(id)
	if err != nil {
		return struct{}{}, err
	}

	hasChanged := s.opts.Replica.ChangeCount() != k.changes
	switch isHeld := k.release(); {
	case !isHeld:
		err = errHoldExpired
	case hasChanged:
		err = fmt.Errorf("%w: the cluster map has changed", replica.ErrStaleRing)
	}
	return struct{}{}, err
}

func (s *Service) handleRenew(_ context.Context, q renewRequest) (struct{}, error) {
	if q.IsDone {
		s.snapshots.close(q.Snapshot)
		return struct{}{}, nil
	}

	k, err := s.snapshots.find(q.Snapshot)
	if err == nil {
		k.lease.Reset(snapshotLease)
	}
	return struct{}{}, err
}
