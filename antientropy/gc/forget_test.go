package gc

import (
	"context"
	"testing"

	"starling/antientropy"
	"starling/ring"
)

// busyPeer is a member that has made one more change to the buckets whenever it exchanges maps with
// the leader.
type busyPeer struct {
	Buckets
	antientropy.Liveness
	// atLeader is the highest change number that the leader has, and sent is the highest that it
	// has sent.
	atLeader, sent uint64
}

func (p *busyPeer) LastChange() uint64 { return p.atLeader }

func (p *busyPeer) Bump(ctx context.Context) (uint64, error) { return 1, p.Refresh(ctx, ring.NodeID{}) }

func (p *busyPeer) Refresh(context.Context, ring.NodeID) error {
	p.sent = p.atLeader
	p.atLeader++
	return nil
}

func TestPurgeWatermarkCoversChangesThatArriveWithTheBump(t *testing.T) {
	w := newPurgeWorld(t, 2)
	peer := new(busyPeer)
	f := NewForgetter(ForgetterOptions{
		Self:       w.IDs[0],
		MemberList: purgeRoster{w, w.IDs[0]},
		Liveness:   peer,
		Epoch:      peer,
		Buckets:    peer,
	})

	if last, err := f.agreeOnWatermark(t.Context()); err != nil || last != 1 || peer.sent != 1 {
		t.Errorf("the watermark is %d and the peer has received %d, want 1 for both (error: %v)", last, peer.sent, err)
	}
}
