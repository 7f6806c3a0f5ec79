package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/hashicorp/memberlist"
)

// session is one memberlist instance, with the loops that use it. memberlist cannot change its
// address, so a node starts a new session under a new name whenever its address changes. To its
// peers, this looks like a restart that keeps the boot counter.
type session struct {
	list      *memberlist.Memberlist
	transport *transport
	// self is the node's metadata, except for the map hash.
	self Peer
	// ip is the address that memberlist announces, or nil if the gossip address did not resolve.
	ip net.IP

	stopLoops context.CancelFunc
	loops     sync.WaitGroup

	// mu is held while an event is passed to table. table is nil after the session has ended,
	// because memberlist's timers may report events even later.
	mu    sync.Mutex
	table *peerTable
}

// startSession starts memberlist with the current addresses. moves is the number of earlier
// sessions.
func (g *Gossip) startSession(ctx context.Context, moves uint32) (_ *session, err error) {
	a := g.Addresses()
	s := &session{
		transport: g.transport.borrow(),
		table:     g.table,
		self:      Peer{ID: g.self.ID, Boot: g.self.Boot, Moves: moves, RPC: a.RPC, HTTP: a.HTTP},
	}

	if s.list, err = memberlist.Create(g.memberlistConfig(ctx, s, a.Gossip)); err != nil {
		s.transport.cancel()
		return nil, fmt.Errorf("gossip: start memberlist: %w", err)
	}

	ctx, s.stopLoops = context.WithCancel(ctx)
	s.loops.Go(func() { g.announce(ctx, s.list) })
	s.loops.Go(func() { g.rejoin(ctx, s.list, moves > 0 || g.startedElsewhere) })
	g.session.Store(s)
	return s, nil
}

// stopSession stops memberlist and the session's loops. If leave is true, it first notifies the
// peers that this node is shutting down.
func (g *Gossip) stopSession(s *session, leave bool) {
	g.session.Store(nil)
	s.stopLoops()
	if leave {
		if err := s.list.Leave(leaveTimeout); err != nil {
			g.logger.Debug("failed to notify peers of shutdown", "err", err)
		}
	}

	// Abort pending dials and streams, including those started by the rejoin loop.
	s.transport.cancel()
	s.loops.Wait()
	_ = s.list.Shutdown() // It always returns nil.

	s.mu.Lock()
	defer s.mu.Unlock()
	s.table = nil
}

// runSessions runs a session for each address of this node, until ctx is done or the node fails.
func (g *Gossip) runSessions(ctx context.Context, s *session) error {
	for {
		select {
		case <-ctx.Done():
			g.stopSession(s, true)
			return nil
		case <-g.failed:
			if errors.Is(g.failure, ErrRemoved) {
				g.announceRemoval(ctx)
			}
			g.stopSession(s, true)
			return g.failure
		case <-g.moved:
		}

		// The old name does not leave, because peers would then consider this node down until they
		// learn the new one. They declare the old name dead after a few seconds.
		g.stopSession(s, false)
		g.dialed.Store(false)
		g.table.clear()

		var err error
		if s, err = g.startSession(ctx, s.self.Moves+1); err != nil {
			return err
		}
	}
}

func (s *session) notify(event func(*peerTable, *memberlist.Node), n *memberlist.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.table != nil {
		event(s.table, n)
	}
}

// NotifyJoin implements memberlist.EventDelegate.
func (s *session) NotifyJoin(n *memberlist.Node) { s.notify((*peerTable).NotifyJoin, n) }

// NotifyUpdate implements memberlist.EventDelegate.
func (s *session) NotifyUpdate(n *memberlist.Node) { s.notify((*peerTable).NotifyUpdate, n) }

// NotifyLeave implements memberlist.EventDelegate.
func (s *session) NotifyLeave(n *memberlist.Node) { s.notify((*peerTable).NotifyLeave, n) }
