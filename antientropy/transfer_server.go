package antientropy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"starling/internal/throttle"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// The minimum and maximum page size in bytes.
const (
	MinPageBytes = 4 << 10
	MaxPageBytes = 8 << 20
)

// ServerOptions configures a [Server]. Only Replica is required.
type ServerOptions struct {
	// Replica holds this node's data.
	Replica *replica.Replica
	// Pressure returns the pressure from clients, from 0 to 1; see package throttle. If it is nil,
	// the node counts as idle.
	Pressure func() float64
	// RateLimit throttles pages while clients are delayed. The node then slows down to an eighth
	// of the limit, or a tenth if it is overloaded, and each object is charged a few KiB on top
	// of its size. At 0, each stream receives one object every two seconds. The default is
	// [DefaultTransferBytesPerSecond].
	RateLimit *Limit
}

// Server serves partition data to bootstrapping nodes.
type Server struct {
	opts     ServerOptions
	pressure func() float64
	limiter  *throttle.Limiter
}

// NewServer validates the options and returns a Server.
func NewServer(o ServerOptions) (*Server, error) {
	if o.Replica == nil {
		return nil, errors.New("antientropy: Replica must be set")
	}

	o.RateLimit = cmp.Or(o.RateLimit, NewLimit(DefaultTransferBytesPerSecond))
	pressure := transferPressure(o.Pressure)
	return &Server{
		opts:     o,
		pressure: pressure,
		limiter:  throttle.NewLimiter(sendClass, o.RateLimit.Rate, pressure),
	}, nil
}

// HandleConfirm returns the requested partition versions that match this node's ring. It confirms a
// partition only if this node owns it or is bootstrapping it, or if it has no owner. Once it
// returns, no write routed by an older ring can reach this node's replica.
func (s *Server) HandleConfirm(_ context.Context, versions []ring.PartitionVersion) ([]ring.PartitionVersion, error) {
	var agreed []ring.PartitionVersion
	for _, c := range versions {
		pl, ok := s.placement(c.Partition)
		if ok && pl.Hash == c.PlacementHash &&
			(mayServe(pl, s.opts.Replica.Self()) || slices.Contains(pl.Pending, s.opts.Replica.Self())) {
			agreed = append(agreed, c)
		}
	}

	return agreed, nil
}

// HandlePull returns the next page of a snapshot.
//
// It returns [replica.ErrStaleRing] if the first requested partition has a different placement hash
// here, or if this node does not own it and so may lack recent writes. Any node may serve a
// partition that has no owner. If a later partition fails these checks, the page ends before it.
// Under pressure the reply is delayed to enforce the rate limit.
func (s *Server) HandlePull(ctx context.Context, req PullRequest) (PullPage, error) {
	page, cost, err := s.pull(ctx, req)
	if err != nil {
		return page, err
	}
	return page, s.delayPage(ctx, cost)
}

// pull reads a page and returns it with its cost for the rate limit.
func (s *Server) pull(ctx context.Context, req PullRequest) (page PullPage, cost int, err error) {
	limit := int(min(max(req.MaxBytes, MinPageBytes), MaxPageBytes))
	maxCost := s.maxPageCost()
	bytes := 0
	after := req.After

	for _, c := range req.Partitions {
		pl, ok := s.placement(c.Partition)
		if !ok || pl.Hash != c.PlacementHash || !mayServe(pl, s.opts.Replica.Self()) {
			if page.Done > 0 {
				break
			}
			return PullPage{}, 0, fmt.Errorf("%w: partition %d", replica.ErrStaleRing, c.Partition)
		}

		for e, err := range s.opts.Replica.Scan(c.Partition, after) {
			if err != nil {
				return PullPage{}, 0, fmt.Errorf("antientropy: partition %d: %w", c.Partition, err)
			}

			size := e.Object.Size()
			if n := len(page.Entries); n > 0 && (bytes+size > limit || pageCost(bytes+size, n+1) > maxCost) {
				return page, pageCost(bytes, n), nil
			}
			if page.Entries == nil { // Assume that the other objects have a similar size.
				page.Entries = make([]object.Entry, 0, min(limit/size+1, MaxRefs))
			}

			bytes += size
			page.Entries = append(page.Entries, e)
		}

		page.Done++
		after = object.Ref{}
		if bytes >= limit || ctx.Err() != nil {
			break
		}
	}

	return page, pageCost(bytes, len(page.Entries)), ctx.Err()
}

// HandleSizes returns the estimated size of this node's data in each partition, whether or not it
// is an owner. It returns [ErrTooLarge] for more than [MaxSizes] partitions.
func (s *Server) HandleSizes(ctx context.Context, req SizesRequest) (SizesReply, error) {
	if len(req.Partitions) > MaxSizes {
		return SizesReply{}, fmt.Errorf("%w: the sizes of %d partitions", ErrTooLarge, len(req.Partitions))
	}

	reply := SizesReply{Bytes: make([]uint64, len(req.Partitions))}
	for i, p := range req.Partitions {
		if err := ctx.Err(); err != nil {
			return SizesReply{}, err
		}
		if _, ok := s.placement(p); !ok {
			continue
		}
		if bytes, err := s.opts.Replica.PartitionBytes(p); err == nil && bytes > 0 {
			reply.Bytes[i] = uint64(bytes)
		}
	}

	return reply, nil
}

func (s *Server) placement(p uint32) (ring.Placement, bool) {
	return s.opts.Replica.View().LookupPlacement(p)
}

// mayServe reports whether a node may send its data to a bootstrapping node. It may if it is an
// owner, or if the partition has no owner.
func mayServe(pl ring.Placement, id ring.NodeID) bool {
	return len(pl.Owners) == 0 || slices.Contains(pl.Owners, id)
}
