package server

import (
	"context"

	"starling/coordinator/quota"
	"starling/internal/certs"
	"starling/server/health/diagnosis"
)

// assembleQuotas creates the component that tracks the use of the quotas.
func (n *Node) assembleQuotas() error {
	n.quotas = quota.New(quota.Options{Coordinator: n.coord, UndeclaredMaxBytes: n.cfg.UndeclaredMaxBytes})
	return n.registry.Register(n.quotas)
}

// countMeters counts the data that is older than its quota whenever there is some, until ctx is
// done.
func (n *Node) countMeters(ctx context.Context) error {
	meters := n.store.Meters()
	return n.runBuilds(ctx, meters.Count, meters.Uncounted(), "failed to count a bucket for its quota; will retry")
}

// sampleQuotas reports the quotas that are nearly used up. If security is on, it omits the names of
// their buckets, which a reader of health reports may not be allowed to see.
func (n *Node) sampleQuotas(s *diagnosis.Sample) {
	var quotas []diagnosis.Quota
	for _, u := range n.quotas.Uses() {
		q := diagnosis.Quota{IsUndeclared: u.Bucket == "", Bytes: u.Bytes, MaxBytes: u.MaxBytes}
		if n.cfg.Security == certs.Off {
			q.Bucket = u.Bucket
		}
		bookkeeping := q
		bookkeeping.Bytes, bookkeeping.MaxBytes = u.BookkeepingBytes, u.MaxBookkeepingBytes
		bookkeeping.IsBookkeeping = true
		quotas = append(quotas, q, bookkeeping)
	}

	s.Quotas = diagnosis.FullestQuotas(quotas)
}
