package coordinator

import (
	"errors"
	"testing"
	"testing/synctest"

	"starling/coordinator/paxos"
	"starling/internal/clustertest"
	"starling/internal/rpc"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/version"
)

// A voter is a node with a linearizable bucket, whose disk never completes a sync.
type voter struct {
	*cluster
	node *Coordinator
}

func withVoter(t *testing.T, firstEpoch uint64, isAssured bool, test func(t *testing.T, v voter)) {
	synctest.Test(t, func(t *testing.T) {
		layout := clustertest.Options{Nodes: 3, Partitions: testPartitions, Sync: true}
		c := newClusterOf(t, layout, func(o *Options) {
			o.FirstEpoch = func() (uint64, bool) { return firstEpoch, isAssured }
		})
		id := c.owners("k")[0]
		c.nodes[id].Replica.SetBuckets(bucket.Registry{{
			Name: "b", Declared: true, Version: 1, Properties: bucket.Properties{Mode: datatype.Linearizable},
		}})

		defer c.stores[id].HoldSyncs()()
		test(t, voter{c, c.nodes[id]})
	})
}

// vote reports whether the node would reply at once to a promise, or to a proposal of the values.
func (v voter) vote(term uint64, values ...string) (isImmediate bool, err error) {
	ballot := term << 8
	o := object.Object{Vector: version.Vector{{Actor: object.PromisedActor, Seq: ballot}}}
	for _, value := range values {
		dot := version.Dot{Actor: object.AcceptedActor, Seq: ballot}
		o.Vector, o.Siblings = o.Vector.With(dot), []object.Sibling{{Dot: dot, Value: []byte(value)}}
	}

	ref := refOf("k")
	_, w, err := v.node.registers.CastVote(paxos.VoteRequest{
		Ref:           ref,
		PlacementHash: v.node.Replica.View().Placement(int(ref.Partition)).Hash,
		Request:       register.Request{Merge: o},
	})
	if err != nil {
		return false, err
	}

	done := make(chan error, 1)
	go func() { done <- w.Wait() }()
	synctest.Wait()
	return len(done) > 0, nil
}

func (v voter) wantImmediate(want bool, what string, term uint64, values ...string) {
	v.t.Helper()
	if got, err := v.vote(term, values...); got != want || err != nil {
		v.t.Errorf("the reply to %s is immediate: got %t and the error %v, want %t", what, got, err, want)
	}
}

func TestOnlyAPromiseSkipsTheSync(t *testing.T) {
	withVoter(t, 0, true, func(_ *testing.T, v voter) {
		v.wantImmediate(true, "a promise", 1)
		v.wantImmediate(false, "a proposal", 1, "v")
		v.wantImmediate(false, "a promise that reveals an unsynced proposal", 2)
	})
}

func TestPromiseIsSyncedWhileADowngradeIsPossible(t *testing.T) {
	withVoter(t, 0, false, func(_ *testing.T, v voter) { v.wantImmediate(false, "a promise", 1) })
}

func TestRestartedNodeVotesOnlyInANewEpoch(t *testing.T) {
	withVoter(t, 1, true, func(t *testing.T, v voter) {
		if _, err := v.vote(1); !errors.Is(err, rpc.ErrNotReady) {
			t.Errorf("a vote in the old epoch returns %v, want %v", err, rpc.ErrNotReady)
		}

		v.node.Replica.SetView(clustertest.StableView(v.node.Replica.View().Ring(), 1))
		v.wantImmediate(true, "a promise in the new epoch", 1)
	})
}
