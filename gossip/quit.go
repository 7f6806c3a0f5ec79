package gossip

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"starling/gossip/state"
	"starling/internal/sleep"
)

// quitPause is the pause between two attempts to tell a member that this node quits.
const quitPause = 250 * time.Millisecond

// Quit removes this node from the cluster, which ends Run with [ErrRemoved]. A member that stays saves the removal
// first: a removed node never starts again, so nobody would learn of a removal that only its own disk has.
//
// Quit keeps trying until ctx ends. The removal may have reached a member all the same; the next start finds out.
func (g *Gossip) Quit(ctx context.Context) error {
	g.quits.Store(true)
	for g.stopped() == nil {
		err := g.tryQuit(ctx)
		if err == nil {
			return nil
		}
		if sleep.For(ctx, quitPause) != nil {
			return err
		}
	}
	if errors.Is(g.failure, ErrRemoved) {
		return nil // the answer was lost, and the news has come back by another way
	}
	return g.stopped()
}

// tryQuit tells one member, a live one if there is any.
func (g *Gossip) tryQuit(ctx context.Context) error {
	m, err := advanced(g.Map(), g.self.ID, state.Removed)
	if err != nil {
		return err
	}
	staying := slices.DeleteFunc(slices.Clone(m.Members), func(r state.Member) bool { return r.State >= state.Leaving })
	if len(staying) == 0 {
		return errors.New("gossip: all other members are leaving too")
	}
	rand.Shuffle(len(staying), func(i, j int) { staying[i], staying[j] = staying[j], staying[i] })
	live := slices.IndexFunc(staying, func(r state.Member) bool { return g.Alive(r.ID) })
	addr, _ := g.rpcAddr(staying[max(live, 0)].ID)

	ctx, cancel := context.WithTimeout(ctx, g.opt.ExchangeTimeout)
	defer cancel()
	if _, err := g.opt.Exchanger.Exchange(ctx, addr, m); err != nil {
		return err
	}
	_, err = g.Merge(m)
	return err
}
