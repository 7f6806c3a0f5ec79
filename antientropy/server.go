package antientropy

import (
	"context"
	"errors"
	"fmt"

	"starling/internal/throttle"
	"starling/ring"
	"starling/store/object"
	"starling/store/replica"
)

// The bounds of a pull's page, in bytes.
const (
	MinPageBytes = 4 << 10
	MaxPageBytes = 8 << 20
)

// ServerOptions configures a [Server]. All of it is needed but Pressure and Pace.
type ServerOptions struct {
	// Replica is this node's copies.
	Replica *replica.Replica
	// Pressure says how busy this node is with requests of clients: 0 idle, 1
	// as busy as it may be. May be nil: always idle.
	Pressure func() float64
	// Pace is what pages go by while this node has requests of clients: an eighth
	// of it, down to a tenth the busier it is, where each object counts for some
	// KiB more than its bytes. At 0 each stream gets an object every other second.
	// Default [DefaultTransferBytesPerSecond].
	Pace *Limit
}

// Server is the owner's side of filling a partition.
type Server struct {
	opts     ServerOptions
	pressure func() float64
	limiter  *throttle.Limiter
}

// NewServer checks the options.
func NewServer(o ServerOptions) (*Server, error) {
	if o.Replica == nil {
		return nil, errors.New("antientropy: Replica must be set")
	}
	setDefaultPace(&o.Pace)
	pressure := transferPressure(o.Pressure)
	return &Server{opts: o, pressure: pressure, limiter: throttle.NewLimiter(sendClass, o.Pace.Rate, pressure)}, nil
}

// HandleConfirm answers the claims whose stamp is this node's own, of partitions
// that it owns or waits to own, or that have no owner. When it returns, no write placed
// by an older ring can still reach this node's copy.
func (s *Server) HandleConfirm(_ context.Context, claims []ring.PartitionVersion) ([]ring.PartitionVersion, error) {
	var agreed []ring.PartitionVersion
	for _, c := range claims {
		pl, ok := s.placement(c.Partition)
		if ok && pl.Hash == c.PlacementHash && (gives(pl, s.opts.Replica.Self()) || contains(pl.Pending, s.opts.Replica.Self())) {
			agreed = append(agreed, c)
		}
	}
	return agreed, nil
}

// HandlePull answers the next page. It is [replica.ErrStaleRing] if this node does not own
// the first partition under the stamp of its claim (any more): its copy may lack
// newer writes. Where nobody owns it, this copy is as good as any. A page ends
// before a partition that is to be refused. While this node has requests of
// clients, it waits before it answers, so that its part in all transfers
// together stays small.
func (s *Server) HandlePull(ctx context.Context, req PullRequest) (PullPage, error) {
	page, cost, err := s.pull(ctx, req)
	if err != nil {
		return page, err
	}
	return page, s.delayPage(ctx, cost)
}

// pull reads a page, and says what it counts for.
func (s *Server) pull(ctx context.Context, req PullRequest) (page PullPage, cost int, err error) {
	limit, most := int(min(max(req.MaxBytes, MinPageBytes), MaxPageBytes)), s.maxPageCost()
	bytes := 0
	after := req.After
	for _, c := range req.Claims {
		if pl, ok := s.placement(c.Partition); !ok || pl.Hash != c.PlacementHash || !gives(pl, s.opts.Replica.Self()) {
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
			if n := len(page.Entries); n > 0 && (bytes+size > limit || pageCost(bytes+size, n+1) > most) {
				return page, pageCost(bytes, n), nil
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

// HandleSizes answers estimates of what this node holds, whoever owns it. It fails with
// [ErrTooMuch] if too many are asked for.
func (s *Server) HandleSizes(ctx context.Context, req SizesRequest) (SizesReply, error) {
	if len(req.Partitions) > MaxSizes {
		return SizesReply{}, fmt.Errorf("%w: the sizes of %d partitions", ErrTooMuch, len(req.Partitions))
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

// gives says whether a node gives its copy to one that is filled: as an owner,
// or, where there is none, for what it has left.
func gives(pl ring.Placement, id ring.NodeID) bool {
	return len(pl.Owners) == 0 || contains(pl.Owners, id)
}

func contains(ids []ring.NodeID, id ring.NodeID) bool {
	for _, o := range ids {
		if o == id {
			return true
		}
	}
	return false
}
