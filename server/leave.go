package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"starling/gossip/state"
	"starling/internal/words"
)

// errLeft ends a node that has given everything away; it is no failure.
var errLeft = errors.New("node: left the cluster")

const (
	// leaveLook is the pause between two looks at what a leaving node waits
	// for.
	leaveLook = 250 * time.Millisecond
	// leaveLog is the pause between two lines about it.
	leaveLog = 10 * time.Second
	// handOverTimeout bounds the last steps of a leaving node that is told to stop, and those of
	// one whose directory turned out to be an older copy.
	handOverTimeout = 5 * time.Second
)

// leaving says whether the cluster map has this node leave.
func (n *Node) leaving() bool {
	g := n.gossip.Load()
	if g == nil {
		return false
	}
	self, _ := g.Map().Member(n.id)
	return self.State == state.Leaving
}

// leaveWaits says what stands between a leaving node and its end, in the order
// in which it goes: another member to reach, a vote, rows that an owner may lack,
// hints. "" means that nobody needs this node any more; for a node that does not
// leave it means nothing.
//
// The order is what keeps data. As long as the node votes, writes come to it.
// Once it does not, no row here changes any more, and the last exchange with
// every owner shows what they lack. Hints it takes none, so those that are here
// become fewer.
func (n *Node) leaveWaits() string {
	v := n.copies.View()
	if v == nil {
		return "it has no ring yet"
	}
	if !n.gossip.Load().DataDirVerified() {
		return "another member to answer"
	}
	held := ""
	if n.pace.Rate() == 0 {
		held = ", while transfers are held"
	}
	if votes := v.OwnedBy(n.id) + len(v.Outgoing(n.id)); votes > 0 {
		return words.Count(votes, "partition") + " until others hold " + words.Form(votes, "it", "them") + held
	}
	if rows := n.reclaimer.Remaining(); rows > 0 {
		return words.Count(rows, "partition") + " for a last comparison with the owners" + held
	}
	if hints := n.hintCount(); hints > 0 {
		return words.Count(hints, "hint") + " to be delivered or handed on"
	}
	return ""
}

// leave waits, where the map has this node leave, until nobody needs it, and
// then ends the front with errLeft. What is left to do after that is depart's.
func (n *Node) leave(ctx context.Context, stopFront context.CancelCauseFunc) error {
	ticker := time.NewTicker(leaveLook)
	defer ticker.Stop()
	var told time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		if !n.leaving() {
			continue
		}
		waits := n.leaveWaits()
		if waits == "" {
			n.log.Info("handoff complete, shutting down")
			stopFront(errLeft)
			return nil
		}
		if time.Since(told) >= leaveLog {
			told = time.Now()
			n.log.Info("leaving the cluster", "waits_for", waits)
		}
	}
}

// depart is the end of leaving. The API has ended, so this node coordinates
// nothing that could leave a hint here any more: the hints of the last moments
// are handed on, and the node has a member remove it. If it is cut off it waits,
// until shortly after running ends; then it is still leaving, and goes on at its
// next start. drained and gossiped are closed when the parts of these names
// have ended.
func (n *Node) depart(running context.Context, drained, gossiped <-chan struct{}) error {
	ctx, cancel := context.WithCancel(context.WithoutCancel(running))
	defer cancel()
	defer context.AfterFunc(running, func() { time.AfterFunc(handOverTimeout, cancel) })()
	slow := time.AfterFunc(leaveLog, func() {
		n.log.Warn("leaving the cluster", "waits_for", cmp.Or(n.leaveWaits(), "another member to answer"))
	})
	defer slow.Stop()
	<-drained // it ends with the front
	if waits := n.drain(ctx, n.leaveWaits); waits != "" {
		return fmt.Errorf("node: leaving is not complete, it waits for %s: start the node again, and it goes on", waits)
	}
	if err := n.gossip.Load().Quit(ctx); err != nil {
		return fmt.Errorf("node: leaving is not complete, no member has confirmed it (%w): start the node again, and it goes on", err)
	}
	<-gossiped // which says goodbye
	n.log.Info("left the cluster")
	return nil
}

// handOver is the end of a node whose directory is an older copy. What it took
// while it met no member who knew is in its hints, for owners that it did not
// reach. They get them if they can be reached now and place the keys as this
// node does. After a purge they do not, so nothing that was purged comes back.
func (n *Node) handOver(ctx context.Context, drained <-chan struct{}) {
	<-drained
	if n.gossip.Load() == nil {
		return // it has never served
	}
	if err := n.apply(); err != nil { // a start that was refused has not routed by its map yet
		n.log.Warn("this node's writes for other members cannot be handed over", "err", err)
		return
	}
	n.takesPart.Store(true) // no client is served any more
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	waits := n.drain(ctx, func() string {
		if hints := n.hintCount(); hints > 0 {
			return words.Count(hints, "hint")
		}
		return ""
	})
	if waits != "" {
		n.log.Warn("writes that this node kept for other members stay in its data directory", "left", waits, "dir", n.cfg.DataDir)
	}
}

// drain delivers hints until nothing is waited for, or ctx ends. It answers what
// still is.
func (n *Node) drain(ctx context.Context, waitsFor func() string) (waits string) {
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = n.drainer.Run(ctx) // nil, for no other runs
	}()
	defer func() {
		stop()
		<-ended
	}()
	look := time.NewTicker(leaveLook)
	defer look.Stop()
	for {
		if waits = waitsFor(); waits == "" {
			return ""
		}
		select {
		case <-ctx.Done():
			return waits
		case <-look.C:
		}
	}
}

// leavingCluster begins what /readyz says of a node that leaves; cluster.sh looks for it.
const leavingCluster = "the node is leaving the cluster, and "
