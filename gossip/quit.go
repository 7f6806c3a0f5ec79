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

// quitPause is the interval between attempts to send this node's removal to another member.
const quitPause = 250 * time.Millisecond

// Quit removes this node from the cluster, which makes Run return [ErrRemoved]. It first has a
// remaining member save the removal. A removed node never starts again, so a removal that was saved
// only on its own disk would never reach the cluster.
//
// Quit retries until ctx is done. Even if it returns an error, the removal may have reached a
// member, in which case the node detects this on its next start.
func (g *Gossip) Quit(ctx context.Context) error {
	g.quitting.Store(true)
	for g.checkRunning() == nil {
		err := g.tryQuit(ctx)
		if err == nil {
			return nil
		}
		if sleep.For(ctx, quitPause) != nil {
			return err
		}
	}

	if errors.Is(g.failure, ErrRemoved) {
		return nil // the response was lost, but the removal came back through gossip
	}
	return g.checkRunning()
}

// tryQuit sends this node's removal to one remaining member, preferring a live one, and then
// applies it locally.
func (g *Gossip) tryQuit(ctx context.Context) error {
	m, err := withState(g.Map(), g.self.ID, state.Removed)
	if err != nil {
		return err
	}

	remaining := slices.DeleteFunc(slices.Clone(m.Members), func(r state.Member) bool {
		return r.State >= state.Leaving
	})
	if len(remaining) == 0 {
		return errors.New("gossip: all other members are leaving too")
	}

	rand.Shuffle(len(remaining), func(i, j int) { remaining[i], remaining[j] = remaining[j], remaining[i] })
	live := slices.IndexFunc(remaining, func(r state.Member) bool { return g.Alive(r.ID) })
	peer := remaining[max(live, 0)].ID
	addr, _ := g.rpcAddr(peer)

	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()

	if _, err := g.opt.Exchanger.Exchange(ctx, peer, addr, m); err != nil {
		return err
	}

	_, err = g.Merge(m)
	return err
}
