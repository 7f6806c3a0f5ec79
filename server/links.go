package server

import (
	"cmp"
	"context"

	"starling/antientropy/gc"
	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/gossip/state"
	"starling/server/link"
	"starling/store/bucket"
)

// The limits on the concurrent fetches and the change streams of links, for a node without a memory
// limit.
const maxLinkFetches, maxLinkStreams = 8, 512

// newLinks creates the service for links to other clusters. Under a memory limit, the change
// streams that it serves may use a sixteenth of the limit, or what [link.MinStreams] need. Three
// other activities may each use 1/32 of the limit: sending fetches, serving fetches, and reading
// objects to learn their versions.
func (n *Node) newLinks() *link.Service {
	fetches := n.shareOfMemory(32, n.cfg.MaxObjectBytes()+link.FetchBytes, 1)
	streams := n.shareOfMemory(16, link.StreamBytes, link.MinStreams)
	return link.New(link.Options{
		Replica:     n.local,
		Cluster:     linkCluster{members{n}, bucketChanges{n}},
		Peers:       n.transport,
		Coordinator: n.coord,
		Census:      n.census,
		Feeds:       n.feeds,
		Collector: func() *gc.Collector {
			if !n.cfg.AntientropyEnabled {
				return nil
			}
			return n.collector
		},
		IsEmpty:        n.isEmptyForLink,
		IsVerified:     n.participating.Load,
		Certs:          n.certs,
		Dial:           n.machine.Dial,
		Proxy:          n.machine.Proxy,
		BytesPerSecond: n.cfg.LinkBytesPerSecond,
		Pressure:       n.pressure,
		MaxObjectBytes: n.cfg.MaxObjectBytes(),
		MaxFetches:     min(maxLinkFetches, cmp.Or(fetches, maxLinkFetches)),
		Now:            n.clock.Now,
		Logger:         n.log,
		Admission:      n.admission,
		MaxStreams:     min(maxLinkStreams, cmp.Or(streams, maxLinkStreams)),
	})
}

// isEmptyForLink implements [link.Options.IsEmpty].
func (n *Node) isEmptyForLink(ctx context.Context, r bucket.Record) (bool, error) {
	isEmpty, err := registers{n}.Empty(ctx, r.StoredName())
	if !isEmpty || !n.knownMap().WasRestored(r.Name) {
		return isEmpty, err
	}

	// A restore may have checked for a link before this one was added, and its writes may still be
	// in flight. A new epoch makes the owners reject them. A write that has arrived by then may be
	// on only one owner.
	if _, err := (epoch{n}).Bump(ctx); err != nil {
		return false, err
	}
	return listing.IsBucketEmpty(ctx, n.lister.List, r.StoredName(), coordinator.LevelAll)
}

// linkCluster implements [link.Cluster].
type linkCluster struct {
	members
	bucketChanges
}

func (c linkCluster) Map() state.Map { return c.members.n.knownMap() }

// backupLinks implements [backup.Links].
type backupLinks struct{ n *Node }

func (l backupLinks) MarkRestored(names []string) error {
	return l.n.gossip.Load().Update(func(self *state.Member) { self.MarkRestored(names) })
}

func (l backupLinks) CatchUp(ctx context.Context, name string) error {
	return l.n.links.CatchUp(ctx, name)
}
