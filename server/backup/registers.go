package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync/atomic"

	"starling/gossip/state"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

// Registers gives a restore access to linearizable buckets, identified by their stored names. A
// restore must not merge objects into these buckets directly, because the ballots in a backup are
// no longer meaningful.
type Registers interface {
	Decide(ctx context.Context, bucket, key string, c register.Change) (register.Outcome, error)
	// Empty reports whether a bucket of any mode has no keys.
	Empty(ctx context.Context, bucket string) (bool, error)
	// ExpiringKeys returns the keys with a TTL in the page of a bucket's keys that follows after.
	// next is the argument for the following page, or "" after the last page.
	ExpiringKeys(ctx context.Context, bucket, after string) (keys []string, next string, err error)
	// EpochAbove ensures that the epoch of this node's cluster map is greater than epoch.
	EpochAbove(epoch uint64) error
}

const (
	// spareEpochs is a safety margin for clock skew and for epochs consumed by accepted data
	// losses.
	spareEpochs = 10_000
	// maxRestoreEpoch caps the epoch that a restore can set, so that no manifest can use up most of
	// a ballot's epoch range.
	maxRestoreEpoch = state.MaxFirstEpoch * 3 / 2
)

// advanceEpoch raises the epoch so that new versions and fencing tokens exceed any that the
// backup's cluster issued. Clients may still hold that cluster's ETags, and resources protected
// by its leases remember its fencing tokens. That is so even if the backup has no linearizable
// bucket, because the bucket may have been left out or declared later.
//
// A new cluster normally has a higher epoch already (see [state.FirstEpoch]), but this cluster may
// be the older of the two, or may have been created with a wrong clock.
func (r *restoreRun) advanceEpoch() error {
	if !r.advancesEpoch() {
		return nil
	}
	return r.opts.Registers.EpochAbove(min(r.sourceEpoch()+spareEpochs, maxRestoreEpoch))
}

func (r *restoreRun) advancesEpoch() bool {
	return !r.request.DryRun && r.manifest.Cluster != r.opts.Cluster()
}

// sourceEpoch returns the highest epoch that the backup's cluster can have reached. That cluster
// may have kept running until now. By default it starts a new epoch every five seconds, and
// sourceEpoch allows for one per second.
func (r *restoreRun) sourceEpoch() uint64 {
	since := max(0, r.opts.Now().Sub(r.manifest.Began.Time))
	return r.manifest.Epoch + uint64(since.Seconds())
}

// maxNamedLeases is how many leases with low fencing numbers a restore names in its notes.
const maxNamedLeases = 20

// noteEarlyLeases reports the leases that this cluster granted before [restoreRun.advanceEpoch].
// Renewals preserve their low fencing numbers. The restore must not break these leases, because the
// next holder could then start while the current one is still working.
//
// It checks all linearizable buckets in known, because a lease need not be in the backup.
func (r *restoreRun) noteEarlyLeases(ctx context.Context, known bucket.Registry) {
	if !r.advancesEpoch() {
		return
	}

	var found atomic.Int64
	for _, b := range known {
		if b.Properties.Mode != datatype.Linearizable {
			continue
		}

		err := r.eachLease(ctx, b.StoredName(), func(key string, fence register.Ballot) {
			if fence.Epoch() <= r.sourceEpoch() && found.Add(1) <= maxNamedLeases {
				r.addNote(
					"The lease %.200q of bucket %s was acquired before the restore, so its fencing number %d may be "+
						"lower than those of the old cluster. "+
						"Restart its holder to get a higher number.",
					key, b.Name, uint64(fence))
			}
		})
		if err != nil { // The keys matter more than this check, so the restore continues.
			r.addNote(
				"Bucket %s could not be checked for leases with low fencing numbers (%v). "+
					"Restart any holder that acquired its lease before the restore.",
				b.Name, err)
		}
	}

	if n := found.Load(); n > maxNamedLeases {
		r.addNote("In total, %d leases were acquired before the restore. List them with starling lease ls.", n)
	}
}

// eachLease calls visit concurrently for each key with a TTL in a linearizable bucket.
func (r *restoreRun) eachLease(
	ctx context.Context, stored string, visit func(key string, fence register.Ballot),
) error {
	visitPage := func(after string) (next string, err error) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()

		keys, next, err := r.opts.Registers.ExpiringKeys(ctx, stored, after)
		if err != nil {
			return "", err
		}

		return next, runConcurrently(ctx, len(keys), func(ctx context.Context, i int) error {
			present, err := r.opts.Registers.Decide(ctx, stored, keys[i], register.Change{})
			if err == nil && present.Fence != 0 {
				visit(keys[i], present.Fence)
			}
			return err
		})
	}

	for after := ""; ; {
		next, err := visitPage(after)
		if err != nil || next == "" {
			return err
		}
		after = next
	}
}

// errUndecided is a transient error that is retried like errNoQuorum.
var errUndecided = errors.New("failed to restore a linearizable key")

// restoreRegister restores one linearizable key. It reads the key as a client would, and writes it
// on the condition that it has not changed. known reports whether the key's replicas have a record
// of any write, such as a delete.
func (r *restoreRun) restoreRegister(ctx context.Context, ref object.Ref, k savedKey, known bool) (outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	present, err := r.opts.Registers.Decide(ctx, ref.Bucket, ref.Key, register.Change{})
	if err != nil {
		return ignored, fmt.Errorf("%w: %w", errUndecided, err)
	}

	want := datatype.Read(datatype.Linearizable, k.object, r.restorer.NowMS)
	result := r.decide(k, want, datatype.View{Live: present.Value.Siblings}, known || present.Version != 0)
	if result < restored {
		return result, nil
	}

	change := register.Change{Value: object.Sibling{Tombstone: true}, If: register.Unchanged(present.Version)}
	if result == restored {
		change.Value = want.Live[0]
	}

	_, _ = rand.Read(change.Value.Op[:]) // crypto/rand.Read never fails.
	switch written, err := r.opts.Registers.Decide(ctx, ref.Bucket, ref.Key, change); {
	case err != nil:
		return result, fmt.Errorf("%w: %w", errUndecided, err)
	case written.Rejected:
		return ignored, fmt.Errorf("%w: it is being modified concurrently", errUndecided)
	}

	return result, nil
}
