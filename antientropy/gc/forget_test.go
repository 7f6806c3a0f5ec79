package gc

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"starling/antientropy"
	"starling/ring"
	"starling/store/bucket"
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

// Source: "Dropping a bucket" in docs/build/buckets.md.
func TestDeclaredBucketRefusesWritesForAWeekUnlessSlotsRunOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full bucket.Registry
		for i := range bucket.MaxRecords {
			r := bucket.Record{Name: fmt.Sprintf("b%04d", i), Incarnation: uint64(bucket.MaxRecords - i)}
			r.RefusesWrites = true
			full = append(full, r)
		}

		f := NewForgetter(ForgetterOptions{})
		due := func(g bucket.Registry) map[string]bool {
			f.observe(g)
			return f.dueBuckets(g, refusalRetention, nil)
		}

		if got := due(full); len(got) != evictionBatch || !got["b4095"] {
			t.Errorf("a full registry purges %v, want the oldest drops", got)
		}

		full[0].RefusesWrites = false
		if got := due(full); len(got) != 1 || !got["b0000"] {
			t.Errorf("a full registry purges %v, want only the undeclared bucket", got)
		}

		time.Sleep(7*24*time.Hour - time.Second)
		if got := due(full[1:]); len(got) != 0 {
			t.Errorf("%d records are due within a week, although a slot is free", len(got))
		}

		time.Sleep(time.Second)
		if got := due(full[1:]); len(got) != len(full)-1 {
			t.Errorf("only %d records are due after a week", len(got))
		}
	})
}
