package link

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"starling/gossip/state"
	"starling/store/bucket"
)

// A replica serves a merged write before the write is on its disk. Suppose that a client reads a
// write of another site, and that the replica then loses power. The link delivers the write again,
// because the cursor has not passed it. Until then, no member of this site has the write, and a
// session read would conclude that it has been purged, and return an older value.
//
// The cluster map records each crash and each lost disk. A puller notes these failures before it
// opens a stream, and reports them as recovered once that stream has caught up. The rule compares
// no clocks, and still holds after the failed member has left.

// failuresOf summarizes the failures in which a member may have lost a write that it had served.
// It returns 0 if there has been none. The summary includes the number of shards, because a shard
// covers other keys after that number has changed.
func failuresOf(m state.Map, r bucket.Record) uint64 {
	b := appendLosses(nil, m)
	for i := range m.Members {
		if member := &m.Members[i]; member.CrashBoot != 0 {
			b = binary.BigEndian.AppendUint64(append(b, member.ID[:]...), member.CrashBoot)
		}
	}

	if len(b) == 0 {
		return 0
	}
	return xxhash.Sum64(append(b, r.Link.Shards))
}

// MayLackWrites reports whether this site may have served and then lost a write of another site,
// which the link of the bucket with the given stored name has yet to deliver again. It does not
// block.
func (s *Service) MayLackWrites(stored string) bool {
	m := s.opts.Cluster.Map()
	name, _, _ := bucket.ParseStoredName(stored)
	r := m.Buckets.Find(name)

	// A node records its crash in the map only after it has reached another member.
	self, _ := m.Member(s.opts.Replica.Self())
	hasUnrecordedCrash := self.CrashBoot != s.crashBoot

	failures := failuresOf(m, r)
	for _, site := range r.Link.Peers() {
		for shard := range int(r.Link.Shards) {
			if hasUnrecordedCrash || s.progress.get(shardID{r.Link.ID, site.ID, shard}).Recovered != failures {
				return true
			}
		}
	}

	return false
}
