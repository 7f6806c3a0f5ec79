package backup

import (
	"context"
	"fmt"

	"starling/store/bucket"
	"starling/store/datatype"
)

// Links is the part of a node that keeps restores and links between clusters from duplicating each
// other's data. See "Restores" in docs/design/links.md.
type Links interface {
	// MarkRestored durably records in the cluster map that the named buckets hold data from the
	// backup of another bucket.
	MarkRestored(names []string) error
	// CatchUp returns nil once all sites of a linked bucket have the writes that preceded the
	// call.
	CatchUp(ctx context.Context, name string) error
}

// catchUpLink waits for the other sites if bucket b is linked and can hold counters. A restore
// removes only the increments that it can read. If this site rewound a counter to 100 while an
// earlier increment of 500 was still in transit, the merged count would be 600.
func (r *restoreRun) catchUpLink(ctx context.Context, b bucket.Record) {
	if !b.Link.IsPaired() || !hasCounters(b) || r.request.DryRun {
		return
	}

	if err := r.opts.Links.CatchUp(ctx, b.Name); err != nil {
		r.failBucket(bucketErrorf(b.Name,
			"can be restored only while its link works, because increments in transit "+
				"would be added to the restored counts: %w; "+
				"resume or repair the link, or restore under another name with --bucket %s=NEW; "+
				"remove a site only if it is permanently lost",
			err, b.Name))
	}
}

func hasCounters(b bucket.Record) bool {
	return b.Properties.Mode == datatype.Counter || b.Properties.Mode == datatype.Map
}

// markRestored tells the other members which buckets are about to receive the data of another
// bucket. If such a bucket is being linked concurrently, then either [restoreRun.storedName] finds
// the link and stops the restore, or the pairing finds the mark. In the second case, the pairing
// raises the epoch before it concludes that the bucket is empty, so that the owners reject the
// restore's writes that are in flight.
func (r *restoreRun) markRestored(ctx context.Context) error {
	var names []string
	for _, d := range r.destinations {
		if d.restorer.Origin.IsForeign() && !r.hasFailed(d.Name) {
			names = append(names, d.Name)
		}
	}

	if len(names) == 0 || r.request.DryRun {
		return nil
	}
	if err := r.opts.Links.MarkRestored(names); err != nil {
		return fmt.Errorf("record the restored buckets: %w", err)
	}

	_, err := r.changeBuckets(ctx, keepRegistry)
	return err
}
