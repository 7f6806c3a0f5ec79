package link

import (
	"slices"
	"sync/atomic"
	"time"

	"starling/store/bucket"
)

// A replica serves a merged write before the write is on its disk. Suppose that a client reads a
// write of another site, and that the replica then loses power. The link delivers the write again,
// because the cursor has not passed it. Until then, no member of this site has the write, and a
// session read would conclude that it has been purged, and return an older value.

// recoveryRecord is the name of the store's metadata record that is not empty if the node has shut
// down during a recovery.
const recoveryRecord = "link-recovery"

// A recovery lasts from a start that did not follow a clean shutdown until all links have caught up
// with that start.
type recovery struct {
	isActive atomic.Bool
	// began is read only as a monotonic time, because the wall clock may be wrong at the start.
	began time.Time
	// wasSaved is true if recoveryRecord was not empty at the start.
	wasSaved bool
}

func (s *Service) loadRecovery() {
	meta := s.opts.Replica.Meta()
	record, err := meta.Load(recoveryRecord)

	s.recovery.began = time.Now()
	s.recovery.wasSaved = err != nil || len(record) > 0
	s.recovery.isActive.Store(s.recovery.wasSaved || !meta.Identity().Clean)
}

// saveRecovery lets the next start continue an unfinished recovery.
func (s *Service) saveRecovery() {
	records := pairedRecords(s.opts.Cluster.Map().Buckets)
	isActive := s.recovery.isActive.Load() && slices.ContainsFunc(records, s.isBehindStart)
	if isActive == s.recovery.wasSaved {
		return
	}

	var record []byte
	if isActive {
		record = []byte{1}
	}
	if err := s.opts.Replica.Meta().Save(recoveryRecord, record); err != nil {
		s.opts.Logger.Debug("link: failed to save the state of the recovery", "err", err)
	}
}

// finishRecovery ends the recovery if the links of all records have caught up.
func (s *Service) finishRecovery(records []bucket.Record) {
	// A node that is not verified yet may not know all links.
	if s.recovery.isActive.Load() && s.opts.IsVerified() && !slices.ContainsFunc(records, s.isBehindStart) {
		s.recovery.isActive.Store(false)
	}
}

// MayLackWrites reports whether this node may have served and then lost a write of another site,
// which the link of the bucket with the given stored name has yet to deliver again. It does not
// block.
func (s *Service) MayLackWrites(stored string) bool {
	if !s.recovery.isActive.Load() {
		return false
	}

	name, _, _ := bucket.ParseStoredName(stored)
	return s.isBehindStart(s.opts.Cluster.Map().Buckets.Find(name))
}

// isBehindStart reports whether the link of r may not have delivered all writes that preceded this
// node's start.
func (s *Service) isBehindStart(r bucket.Record) bool {
	startMS := s.opts.Now().Add(-time.Since(s.recovery.began)).UnixMilli()

	for _, site := range r.Link.Peers() {
		for shard := range int(r.Link.Shards) {
			// ThroughMS is by the other site's clock, which may be ahead.
			p := s.progress.get(shardID{r.Link.ID, site.ID, shard})
			if min(p.AdvancedMS, p.ThroughMS) <= startMS {
				return true
			}
		}
	}

	return false
}
