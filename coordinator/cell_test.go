package coordinator

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/ring"
	"starling/store/bucket"
	"starling/store/bucket/cell"
	"starling/store/object"
)

var incrementCell = cell.Edit{Verb: cell.Increment, Kind: cell.String, Delta: 1}

func cellCluster(t *testing.T, set func(*Options)) *cluster {
	return newCluster(t, 5, set).inMode(bucket.Properties{Mode: bucket.Redis})
}

func editReq(e cell.Edit) PutRequest { return PutRequest{Bucket: "b", Key: "k", Edit: &e} }

// putWithout writes while copies do not reach some nodes.
func (c *cluster) putWithout(at ring.NodeID, req PutRequest, deaf ...ring.NodeID) {
	c.t.Helper()
	for _, id := range deaf {
		c.setFault(id, lostCopies)
	}
	c.mustPut(at, req)
	synctest.Wait()
	for _, id := range deaf {
		c.setFault(id, healthy)
	}
	for _, id := range c.ids {
		c.untilUsable(id)
	}
}

func (c *cluster) wantCell(at ring.NodeID, want string) {
	c.t.Helper()
	synctest.Wait()
	if got, _ := c.show(at, bucket.Redis, GetRequest{Key: "k"}); got != want {
		c.t.Errorf("the key holds %q, want %q", got, want)
	}
}

func TestAPutOfACellWinsDespiteASlowClock(t *testing.T) {
	for _, first := range []PutRequest{putReq("k", "old", Consistency{}), editReq(incrementCell)} {
		synctest.Test(t, func(t *testing.T) {
			var behind time.Duration
			c := cellCluster(t, func(o *Options) { o.Now = func() time.Time { return time.Now().Add(-behind) } })
			owners := c.owners("k")
			c.putWithout(owners[0], first, owners[2])
			behind = time.Minute
			c.mustPut(owners[2], putReq("k", "7", Consistency{}))
			c.wantCell(owners[0], "7")
		})
	}
}

func TestARepeatedPutOfACellUndoesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cellCluster(t, nil)
		owners, old := c.owners("k"), putReq("k", "old", Consistency{})
		c.putWithout(owners[2], old)
		c.putWithout(owners[0], editReq(cell.Edit{Verb: cell.Delete}), owners[2])
		c.putWithout(owners[0], editReq(incrementCell), owners[2])
		c.mustPut(owners[2], old)
		c.wantCell(owners[0], "1")
	})
}

func TestAPutOfACellTakesOneRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cellCluster(t, nil)
		for i, id := range c.owners("k") {
			c.mustPut(id, putReq("k", fmt.Sprint(i), Consistency{}))
			c.wantCell(id, fmt.Sprint(i))
		}
		if n := c.replicated.Load(); n != 3*2 {
			t.Errorf("%d copies were sent for 3 puts", n)
		}
	})
}

func TestAnEditSeesWhatItsOwnerMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cellCluster(t, nil)
		owners := c.owners("k")
		c.putWithout(owners[1], putReq("k", "41", Consistency{}), owners[0])
		if n := c.mustPut(owners[0], editReq(incrementCell)).Edited.N; n != 42 {
			t.Errorf("the count is %d, want 42", n)
		}
	})
}

func TestEditsOfAKeyGoToOneOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cellCluster(t, nil)
		var counts sync.Map
		var clients sync.WaitGroup
		for i := range 50 {
			clients.Go(func() {
				res, err := c.put(c.ids[i%5], editReq(incrementCell))
				if _, twice := counts.LoadOrStore(res.Edited.N, true); twice || res.Coordinator != c.owners("k")[0] {
					t.Errorf("count %d from %s: %v", res.Edited.N, res.Coordinator, err)
				}
			})
		}
		clients.Wait()
		c.wantCell(c.ids[0], "50")
	})
}

func TestOnlyRepeatableEditsGoToASecondOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cellCluster(t, nil)
		c.credulous.Store(true)
		c.setFault(c.owners("k")[0], lostReply)
		others := c.others("k")
		_, err := c.put(others[0], editReq(incrementCell))
		wantQuorumError(t, err, 2, 0, true)
		c.wantCell(others[0], "1")
		c.mustPut(others[1], editReq(cell.Edit{Verb: cell.Delete}))
		c.wantCell(others[0], "")
	})
}

func TestADeleteThatFindsNothingCompletesAnEarlierOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cellCluster(t, nil)
		owners := c.owners("k")
		c.mustPut(owners[0], putReq("k", "v", Consistency{Level: LevelAll}))
		partial := editReq(cell.Edit{Verb: cell.Delete})
		partial.Consistency.Level = LevelOne
		c.putWithout(owners[0], partial, owners[1:]...)
		c.mustPut(owners[0], editReq(cell.Edit{Verb: cell.Delete}))
		c.setFault(owners[0], refused)
		c.wantCell(owners[1], "")
	})
}

func TestABucketsLimitStopsACellFromGrowing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil).inMode(bucket.Properties{Mode: bucket.Redis, MaxValueBytes: 10})
		_, err := c.put(c.ids[0], editReq(cell.Edit{Verb: cell.Add, Kind: cell.Set, Fields: []cell.Field{{Name: "a long member"}}}))
		if !errors.Is(err, object.ErrTooLarge) {
			t.Errorf("error %v, want ErrTooLarge", err)
		}
		c.mustPut(c.ids[0], putReq("k", "0123456789", Consistency{}))
		c.mustPut(c.ids[0], editReq(cell.Edit{Verb: cell.Expire}))
	})
}
