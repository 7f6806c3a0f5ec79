package backup

import (
	"context"
	"fmt"
)

// markRestored tells the other members which buckets are about to receive the data of another bucket. If
// such a bucket is being linked concurrently, then either [restoreRun.storedName] finds the link and stops
// the restore, or the pairing finds the mark. In the second case, the pairing raises the epoch before it
// concludes that the bucket is empty, so that the owners reject the restore's writes that are in flight.
func (r *restoreRun) markRestored(ctx context.Context) error {
	var names []string
	for _, d := range r.destinations {
		if d.restorer.Origin.IsForeign() {
			names = append(names, d.Name)
		}
	}
	if len(names) == 0 || r.request.DryRun {
		return nil
	}
	if err := r.opts.MarkRestored(names); err != nil {
		return fmt.Errorf("record the restored buckets: %w", err)
	}
	_, err := r.changeBuckets(ctx, keepRegistry)
	return err
}
