package link

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"starling/antientropy/gc"
	"starling/client/admin"
	"starling/store/bucket"
)

// This file implements [gc.Sites], and the other end of its requests.

// CheckConnected implements [gc.Sites].
func (s *Service) CheckConnected(r bucket.Record, to bucket.Site) error {
	if r.Link.IsPausedFor(to.ID) {
		return ErrPaused
	}

	var state admin.LinkState
	for shard := range int(r.Link.Shards) {
		state = s.progress.get(shardID{r.Link.ID, to.ID, shard}).State
		switch state {
		case admin.LinkDisconnected, admin.LinkRejected, admin.LinkPeerPaused:
		default:
			return nil
		}
	}

	return fmt.Errorf("the link's state is %s", state)
}

// CheckPurge implements [gc.Sites].
func (s *Service) CheckPurge(ctx context.Context, r bucket.Record, to bucket.Site, p gc.Proposal) (gc.Consent, error) {
	return s.peerOf(r, to, rand.N(maxURLs)).call(ctx, opCheck, proposalEncoding.Append(nil, p), consentEncoding)
}

// FinishPurge implements [gc.Sites].
func (s *Service) FinishPurge(
	ctx context.Context, r bucket.Record, to bucket.Site, p gc.Proposal,
) ([]gc.Observation, error) {
	peer := s.peerOf(r, to, rand.N(maxURLs))
	peer.maxMessageBytes = maxRequestBytes // The response has a vector for each key of the request.
	return peer.call(ctx, opFinish, proposalEncoding.Append(nil, p), observationsEncoding)
}

// servePurge handles opCheck or opFinish.
func (s *Service) servePurge(
	ctx context.Context, r bucket.Record, from bucket.Site, op string, body []byte,
) ([]byte, error) {
	p, err := decodeRequest(proposalEncoding, body)
	if err != nil {
		return nil, err
	}

	collector := s.opts.Collector()
	if collector == nil {
		return nil, errors.New("this node has antientropy_enabled=false, so it purges nothing")
	}

	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()

	if op == opFinish {
		observations, err := collector.HandleFinish(ctx, r, p)
		return observationsEncoding.Append(nil, observations), err
	}

	// The feed does not deliver a tombstone again that this site has already purged, nor the vector
	// entries that it has already pruned. Without them, the other site could never follow.
	versions := make([]keyVersion, len(p.Keys))
	for i, k := range p.Keys {
		versions[i] = keyVersion{Key: k.Key, Object: k.Object, Size: k.Object.Size()}
	}

	proposer := s.peerOf(r, from, rand.N(maxURLs))
	if _, err := s.pull(ctx, proposer, versions, maxConcurrentKeys, func(int) {}); err != nil {
		s.opts.Logger.Debug("link: failed to pull the keys that another site wants to purge",
			"link", r.Link.Name(), "site", from.Name, "err", err)
	}

	consent, err := collector.HandleCheck(ctx, r, p)
	return consentEncoding.Append(nil, consent), err
}
