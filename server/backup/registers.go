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

// Registers is how a restore reaches linearizable buckets, by their stored names. It may not
// merge anything into them: the ballots in a backup mean nothing now.
type Registers interface {
	Decide(ctx context.Context, bucket, key string, c register.Change) (register.Outcome, error)
	// Empty reports whether a bucket of any mode has no keys.
	Empty(ctx context.Context, bucket string) (bool, error)
	// EpochAbove makes sure that this node's map has a higher epoch than the one given.
	EpochAbove(epoch uint64) error
}

const (
	// spareEpochs allows for clocks that differ, and for losses that were accepted.
	spareEpochs = 10_000
	// highestEpoch leaves most of a ballot's epochs, whatever a manifest says.
	highestEpoch = 1 << 30
)

// outnumber makes versions and fencing numbers go on above those of the cluster that the backup
// came from. Clients still hold its ETags, and what its leases protected remembers its numbers.
// It may have run until now, with a new epoch every five seconds by default: this allows for one a second.
func (r *restoration) outnumber() error {
	m := r.manifest
	if r.request.DryRun || m.Cluster == r.opts.Cluster() || len(m.Registry.Linearizable()) == 0 {
		return nil
	}
	since := max(0, r.opts.Now().Sub(m.Began.Time))
	return r.opts.Registers.EpochAbove(min(m.Epoch+uint64(since.Seconds())+spareEpochs, highestEpoch))
}

// errUndecided is worth another try, like the lack of a quorum.
var errUndecided = errors.New("a linearizable key could not be restored")

// restoreRegister reads a key as a client would, and writes it on the condition that it is
// unchanged. known says whether its replicas remember a write of it, such as a delete.
func (r *restoration) restoreRegister(ctx context.Context, ref object.Ref, k savedKey, known bool) (outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	present, err := r.opts.Registers.Decide(ctx, ref.Bucket, ref.Key, register.Change{})
	if err != nil {
		return ignored, fmt.Errorf("%w: %w", errUndecided, err)
	}
	want := datatype.Read(datatype.Linearizable, k.object, r.restorer.NowMS)
	result := r.decide(want, datatype.View{Live: present.Value.Siblings}, known || present.Version != 0)
	if result < restored {
		return result, nil
	}
	change := register.Change{Value: object.Sibling{Tombstone: true}, If: register.Unchanged(present.Version)}
	if result == restored {
		change.Value = want.Live[0]
	}
	_, _ = rand.Read(change.Value.Op[:]) // it never fails
	switch written, err := r.opts.Registers.Decide(ctx, ref.Bucket, ref.Key, change); {
	case err != nil:
		return result, fmt.Errorf("%w: %w", errUndecided, err)
	case written.Refused:
		return ignored, fmt.Errorf("%w: it keeps changing", errUndecided)
	}
	return result, nil
}
