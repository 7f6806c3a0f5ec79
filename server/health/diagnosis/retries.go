package diagnosis

import (
	"starling/internal/words"
	"starling/store/datatype"
)

// checkRetryState reports notes, expired data and idempotency records that approach their limits.
func (ev *evaluation) checkRetryState(n *node, r *Report) {
	if r.UnsettledNotes > 0 {
		key := "A map or counter"
		if r.UnsettledBucket != "" {
			key = "A key of bucket " + r.UnsettledBucket
		}

		ev.addFinding(editsUnsettled, n.Name, "%s on %s has used %s of its space for unsettled edits.",
			key, n.Name, percent(int64(r.UnsettledNotes), datatype.MaxNotes)).
			withImpact("Once that space is full, edits of the key fail with 503 until it has been settled.").
			withStep("Settling needs a majority of the key's owners. Bring back the nodes that are down or cut off:",
				"starling status")
	}

	if r.ExpiredPercent >= 50 {
		ev.addFinding(expiredDataLarge, n.Name, "A key with expired data on %s has reached %s of the size limit.",
			n.Name, percent(int64(r.ExpiredPercent), 100)).
			withImpact("At the limit, writes that add to the key fail until its expired data has been dropped.").
			withStep("Dropping expired data needs every member and every link. Bring back those that are down:",
				"starling status")
	}

	const unblock = "Deleting records needs every member and every link. " +
		"Bring back those that are down, or remove them if they are permanently lost."
	switch {
	case r.RecordBytes > r.RecordLimitBytes:
		ev.addFinding(recordSpaceLow, n.Name, "%s drops old idempotency records, because they exceed %s.",
			n.Name, words.Bytes(r.RecordLimitBytes)).
			withImpact("If a missing node or site has a duplicate of one of these edits, the edit will count twice.").
			withStep(unblock, "")
	case r.RecordBytes > r.RecordLimitBytes/2:
		ev.addFinding(recordSpaceLow, n.Name, "%s has used %s of its space for old idempotency records.",
			n.Name, percent(r.RecordBytes, r.RecordLimitBytes)).
			withImpact("Once that space is full, records are dropped, "+
				"and a retried edit of a map or counter may count twice.").
			withStep(unblock, "")
	}
}
