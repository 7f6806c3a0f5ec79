package coordinator

import (
	"context"
	"fmt"
	"time"

	"starling/internal/rpc"
	"starling/store/datatype"
	"starling/store/object"
)

// bucketPollInterval is the time between checks of whether a bucket accepts writes again.
const bucketPollInterval = 5 * time.Millisecond

// waitUntilWritable blocks until the bucket accepts writes. Writes are suspended briefly while the
// bucket is being dropped or made linearizable, and while the record of a dropped bucket is being
// purged.
func (c *Coordinator) waitUntilWritable(ctx context.Context, stored string) error {
	for c.replica.Buckets().IsClosed(stored) {
		select {
		case <-time.After(bucketPollInterval):
		case <-ctx.Done():
			return fmt.Errorf(
				"%w: bucket %q was dropped, and the member that is purging its record is not responding: "+
					"restart that member, remove it if it is permanently lost, or use another bucket name",
				rpc.ErrNotReady, stored)
		}
	}

	for c.replica.CheckSuspended(stored) != nil {
		select {
		case <-time.After(bucketPollInterval):
		case <-ctx.Done():
			return fmt.Errorf(
				"%w: writes to bucket %q are suspended, because a member started to drop or declare it "+
					"and has not finished: restart that member, or remove it if it is permanently lost; "+
					"drop the bucket again only if you meant to delete all its keys",
				rpc.ErrNotReady, stored)
		}
	}

	return c.replica.CheckBucket(stored)
}

// checkEntriesOfPut applies the limit on index entries to a put. The owner that computes the value
// of any other write, or of a map, applies the limit to that value.
func (c *Coordinator) checkEntriesOfPut(req *Write) error {
	if _, isPut := req.Op.(*datatype.Put); !isPut || !c.replica.Indexes().Exist(req.Bucket) {
		return nil
	}
	if c.replica.Properties(req.Bucket).Mode.Type().MergesValues() {
		return nil
	}
	return c.replica.Indexes().CheckWrite(object.Ref{Bucket: req.Bucket, Key: req.Key}, object.Object{}, req.Sibling())
}
