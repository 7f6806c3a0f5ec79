package server

import (
	"cmp"
	"context"

	"starling/coordinator/feed"
	"starling/gossip/state"
	"starling/server/httpapi"
)

const (
	// maxChangeStreams is the limit on the change streams of a node without a memory limit.
	maxChangeStreams = 64
	// changeStreamBytes is the memory that a change stream needs in addition to its largest object.
	changeStreamBytes = 1 << 20
)

// feedLimit returns the number of change feeds that clients may follow. Under a memory limit, they
// may use a sixteenth of it.
func (n *Node) feedLimit() int {
	streams := n.shareOfMemory(16, n.cfg.MaxObjectBytes()+changeStreamBytes, 4)
	return min(maxChangeStreams, cmp.Or(streams, maxChangeStreams))
}

// newFeeds creates the service for change feeds.
func (n *Node) newFeeds() *feed.Service {
	return feed.New(feed.Options{
		Replica: n.local,
		Cluster: feedCluster{members{n}},
		Peers:   n.transport,
		Get:     n.coord.GetStable,
		List:    n.lister.List,
		Now:     n.clock.VerifiedNow,
		Metrics: n.registry,
	})
}

// httpFeeds implements [httpapi.Feeds].
type httpFeeds struct{ service *feed.Service }

func (f httpFeeds) Open(ctx context.Context, req feed.Request) (httpapi.FeedStream, error) {
	stream, err := f.service.Open(ctx, req)
	if err != nil {
		return nil, err
	}
	return stream, nil
}

// feedCluster implements [feed.Cluster].
type feedCluster struct{ members }

func (c feedCluster) Map() state.Map   { return c.n.knownMap() }
func (c feedCluster) IsVerified() bool { return c.n.participating.Load() }
