package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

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
	// EpochAbove ensures that the epoch of this node's cluster map is greater than epoch.
	EpochAbove(epoch uint64) error
}

const (
	// spareEpochs is a safety margin for clock skew and for epochs consumed by accepted data
	// losses.
	spareEpochs = 10_000
	// maxRestoreEpoch caps the epoch that a restore can set, so that no manifest can use up most of
	// a ballot's epoch range.
	maxRestoreEpoch = 1 << 30
)

// advanceEpoch raises the epoch so that new versions and fencing tokens exceed those of the cluster
// that the backup came from. Clients may still hold that cluster's ETags, and resources protected
// by its leases remember its fencing tokens. That is so even if the backup has no linearizable
// bucket, because the bucket may have been left out or declared later.
//
// The source cluster may have kept running until now. By default it starts a new epoch every five
// seconds, and this function allows for one per second.
func (r *restoreRun) advanceEpoch() error {
	m := r.manifest
	if r.request.DryRun || m.Cluster == r.opts.Cluster() {
		return nil
	}
	since := max(0, r.opts.Now().Sub(m.Began.Time))
	return r.opts.Registers.EpochAbove(min(m.Epoch+uint64(since.Seconds())+spareEpochs, maxRestoreEpoch))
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
