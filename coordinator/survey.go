package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"starling/gossip/rpc"
	"starling/ring"
	"starling/store/merkle"
	"starling/store/replica"
)

// A survey is the Prepare of all keys that this node has no row of. It asks every member for the
// Merkle roots of this node's partitions. If each has the same or nothing, no proposal
// for such a key exists anywhere, not even in an old copy. Nor can one of an older epoch still arrive,
// since all have answered under the present stamps.

const (
	// surveyPause, for each member, comes before a survey. That bounds their messages, and mostly
	// lets the request that wanted one end before the epoch may change under it.
	surveyPause = 100 * time.Millisecond
	// surveyTimeout bounds a whole survey.
	surveyTimeout = 5 * time.Second
	// maxSurveyed is the size of the largest cluster in which they are worth their messages.
	maxSurveyed = 64
	// epochPause is the least time between two epochs that a node raises for the sake of openings.
	epochPause = time.Minute
)

var errForgetful = errors.New("a member may have forgotten a promise of this epoch")

type surveyRequest struct {
	Claims []ring.Claim
	// Basis is the asker's [basisOf], so that it leaves out no member that others know.
	Basis uint64
}

type surveyReply struct {
	// Roots has one for each claim.
	Roots []merkle.Node
	// Forgetful says that the member takes no opening before the next epoch.
	Forgetful bool
}

func rootForEachClaim(q surveyRequest, a surveyReply) error {
	return rpc.SameLength("roots", len(a.Roots), len(q.Claims))
}

// basisOf is a hash of a view's epoch and members.
func basisOf(v *ring.View) uint64 {
	h := xxhash.NewWithSeed(v.Epoch())
	for _, m := range v.Ring().Members() {
		_, _ = h.Write(m.ID[:]) // it never fails
	}
	return h.Sum64()
}

// surveyLoop makes the surveys that are wanted until ctx ends.
func (c *Coordinator) surveyLoop(ctx context.Context) {
	var raised time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.openings.wanted:
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(surveyPause * time.Duration(1+len(c.Others()))):
		}
		v := c.replica.View()
		err := c.survey(ctx, v)
		if err == errForgetful && time.Since(raised) >= epochPause && c.replica.View() == v { // in which nothing moves
			raised, err = time.Now(), c.opts.NextEpoch(v.Epoch())
		}
		if err != nil {
			c.openings.void()
			c.opts.Logger.Debug("coordinator: new linearizable keys wait for one more sync", "why", err)
		}
	}
}

// survey allows openings under a view in those partitions in which it can.
func (c *Coordinator) survey(ctx context.Context, v *ring.View) error {
	if err := c.atRest(v); err != nil {
		return err
	}
	claims, allow := c.openings.unsurveyed(v, c.self)
	if len(claims) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	forgetful := false
	for _, m := range v.Ring().Members() {
		if m.ID == c.self {
			continue
		}
		req := surveyRequest{Claims: claims, Basis: basisOf(v)}
		own, _, err := c.roots(req)
		if err != nil {
			return err
		}
		theirs, err := c.askRoots(ctx, m.ID, req)
		if err != nil {
			return fmt.Errorf("asking %s: %w", c.opts.PeerName(m.ID), err)
		}
		claims, forgetful = nil, forgetful || theirs.Forgetful
		for i, root := range theirs.Roots {
			if root == own[i] || root == (merkle.Node{}) {
				claims = append(claims, req.Claims[i])
			}
		}
	}
	if !c.openings.remembers(v.Epoch()) || forgetful {
		return errForgetful
	}
	allow(claims)
	return nil
}

// atRest returns why there is no point in a survey now, or nil.
func (c *Coordinator) atRest(v *ring.View) error {
	switch others := c.Others(); {
	case len(others) >= maxSurveyed:
		return fmt.Errorf("the cluster has more than %d members", maxSurveyed)
	case slices.ContainsFunc(others, func(id ring.NodeID) bool { return !c.usable(id) }):
		return errors.New("a member is down")
	}
	for p := range v.Ring().Config().Partitions {
		if v.Placement(p).Extra() > 0 { // and a new epoch would break off its transfer
			return fmt.Errorf("partition %d is moving", p)
		}
	}
	return nil
}

// askRoots asks a member, once more if it had an older map.
func (c *Coordinator) askRoots(ctx context.Context, to ring.NodeID, req surveyRequest) (surveyReply, error) {
	reply, err := surveyMethod.Call(ctx, c.opts.Peers, to, req)
	if errors.Is(err, replica.ErrStaleRing) && c.opts.Membership.Refresh(ctx, to) == nil {
		return surveyMethod.Call(ctx, c.opts.Peers, to, req)
	}
	return reply, err
}

func (c *Coordinator) handleSurvey(_ context.Context, req surveyRequest) (surveyReply, error) {
	roots, epoch, err := c.roots(req)
	if err != nil {
		return surveyReply{}, err
	}
	return surveyReply{Roots: roots, Forgetful: !c.openings.remembers(epoch)}, nil
}

// roots reads this node's roots while it goes by the view that a survey is made under.
func (c *Coordinator) roots(req surveyRequest) (roots []merkle.Node, epoch uint64, err error) {
	v := c.replica.View()
	if v == nil {
		return nil, 0, replica.ErrNoView
	}
	for _, claim := range req.Claims {
		if pl, _ := v.At(claim.Partition); pl.Claim() != claim {
			return nil, 0, replica.StaleRing(claim.Partition)
		}
		root, err := c.replica.Root(claim.Partition)
		if err != nil {
			return nil, 0, err
		}
		roots = append(roots, root)
	}
	if basisOf(v) != req.Basis || c.replica.View() != v {
		return nil, 0, replica.ErrStaleRing
	}
	return roots, v.Epoch(), nil
}
