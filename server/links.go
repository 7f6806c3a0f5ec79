package server

import (
	"cmp"

	"starling/antientropy"
	"starling/gossip/state"
	"starling/server/link"
)

// maxLinkFetches is the limit on the concurrent fetches of a node without a memory limit.
const maxLinkFetches = 8

// newLinks creates the service for links to other clusters. Under a memory limit, the fetches that it sends
// and those that it serves may each use a thirty-second of it.
func (n *Node) newLinks() *link.Service {
	fetches := n.shareOfMemory(32, n.cfg.MaxObjectBytes()+link.FetchBytes, 1)
	return link.New(link.Options{
		Replica: n.local, Cluster: linkCluster{members{n}, bucketChanges{n}}, Peers: n.transport, Coordinator: n.coord, Census: n.census, Feeds: n.feeds,
		Collector: func() *antientropy.Collector {
			if !n.cfg.AntientropyEnabled {
				return nil
			}
			return n.collector
		},
		IsEmpty:    registers{n}.Empty,
		IsVerified: n.participating.Load, Certs: n.certs, Dial: n.machine.Dial, BytesPerSecond: n.cfg.LinkBytesPerSecond, Pressure: n.pressure,
		MaxObjectBytes: n.cfg.MaxObjectBytes(), MaxFetches: min(maxLinkFetches, cmp.Or(fetches, maxLinkFetches)), Now: n.clock.Now, Logger: n.log,
	})
}

// linkCluster implements [link.Cluster].
type linkCluster struct {
	members
	bucketChanges
}

func (c linkCluster) Map() state.Map { return c.members.n.knownMap() }
