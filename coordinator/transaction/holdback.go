package transaction

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"starling/internal/invariant"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/ring"
	"starling/store/codec"
	"starling/store/datatype/register"
)

// Any member may coordinate a write, so a read of busy keys takes a turn on each of them.

// A holdRequest begins, renews or ends the turn of a read.
type holdRequest struct {
	id   uint64
	keys []register.Key
	// lasts is the time from now at which the turn ends.
	lasts time.Duration
}

// The reply is true once the turn has come.
var holdBackMethod = rpc.NewMethod(74, "hold_back_writes", rpc.Interactive,
	rpc.Message(func(c *codec.Codec, r *holdRequest) {
		c.Fixed(1, &r.id)
		codec.List(c, 2, &r.keys, MaxKeys, register.CodeKey)
		codec.Number(c, 3, &r.lasts, uint64(time.Minute))
	}),
	rpc.Message(func(c *codec.Codec, hasCome *bool) { c.Flag(1, hasCome) }))

func (s *Service) handleHoldBack(ctx context.Context, req holdRequest) (hasCome bool, _ error) {
	t := s.turns.renewRead(req.id|1, req.keys, req.lasts)
	if req.lasts == 0 {
		return false, nil
	}

	ctx, cancel := context.WithTimeout(ctx, req.lasts)
	defer cancel()
	return s.turns.await(ctx, t), nil
}

// holdBackWrites keeps all members from starting writes to the keys until ctx ends. It closes the
// channel once the responsive members have finished their earlier transactions on those keys.
func (s *Service) holdBackWrites(ctx context.Context, keys []register.Key) <-chan struct{} {
	members, drained := append(s.Health.OtherMembers(), s.Self), make(chan struct{})
	if !s.Tasks.Start(len(members)) {
		return drained
	}

	invariant.Rare("transaction: a read holds back writes")
	req := holdRequest{rand.Uint64(), keys, s.turnTime()}
	var numDrained atomic.Int64
	for _, member := range members {
		markDrained := sync.OnceFunc(func() {
			if int(numDrained.Add(1)) == len(members) {
				close(drained)
			}
		})

		s.Tasks.Spawn(func() {
			defer s.Tasks.Done(1)

			// The calls to one member follow each other, so that a renewal cannot overtake the end.
			for ctx.Err() == nil {
				if mustWait := s.sendHold(member, req); !mustWait {
					markDrained()
					_ = sleep.For(ctx, req.lasts/3) // The loop checks ctx.
				}
			}
			s.sendHold(member, holdRequest{id: req.id})
		})
	}
	return drained
}

// sendHold ignores failures, which can only make a read take more passes, or a turn expire.
func (s *Service) sendHold(to ring.NodeID, req holdRequest) (mustWait bool) {
	ctx, cancel := context.WithTimeout(context.Background(), s.turnTime())
	defer cancel()

	hasCome, err := true, error(nil)
	if to == s.Self {
		hasCome, err = s.handleHoldBack(ctx, req)
	} else if s.Health.IsUsable(to) && !s.Health.IsSilent(to) {
		hasCome, err = holdBackMethod.Call(ctx, s.Options.Peers, to, req)
	}
	return err == nil && !hasCome
}
