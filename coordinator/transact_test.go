package coordinator

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/coordinator/paxos"
	"starling/coordinator/route"
	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

// transfer takes amount from one key, which is the anchor, and adds it to another.
func transfer(from, to string, amount int64) Transaction {
	return Transaction{Operations: []Operation{
		{Bucket: "b", Key: from, Op: &datatype.Add{Delta: -amount}},
		{Bucket: "b", Key: to, Op: &datatype.Add{Delta: amount}},
	}}
}

func (c *cluster) transact(at ring.NodeID, t Transaction) (TransactionResult, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return c.nodes[at].Transact(ctx, t)
}

// balances reads keys at one instant.
func (c *cluster) balances(at ring.NodeID, keys ...string) (amounts []int64) {
	c.t.Helper()
	var read Transaction
	for _, key := range keys {
		read.Operations = append(read.Operations, Operation{Bucket: "b", Key: key, IsGet: true})
	}

	res, err := c.transact(at, read)
	if err != nil {
		c.t.Errorf("reading %v: %v", keys, err)
	}

	for _, r := range res.Results {
		var n int64
		for _, s := range r.Get.Object.Siblings {
			n, _ = strconv.ParseInt(string(s.Value), 10, 64)
		}
		amounts = append(amounts, n)
	}
	return amounts
}

// withTwoAccounts provides a node that owns neither k nor the other key, and a node that owns k.
func withTwoAccounts(t *testing.T, test func(c *cluster, other string, outsider, owner ring.NodeID)) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		outsider := c.others("k")[0]
		for i := 0; ; i++ {
			if other := fmt.Sprint("other", i); !slices.Contains(c.owners(other), outsider) {
				test(c, other, outsider, owners[0])
				return
			}
		}
	})
}

// dieAt makes a node fail just before it sends the first step with the given action.
func (c *cluster) dieAt(id ring.NodeID, action register.Action) {
	var isDead atomic.Bool
	c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
		if req, ok := call.Request.(*paxos.ProposeRequest); ok && call.From == id {
			if step := req.Change.Step; step != nil && step.Action == action && !isDead.Swap(true) {
				c.setFault(id, rpctest.Down)
			}
			if isDead.Load() {
				return rpc.ErrUnknown
			}
		}
		return next(ctx, call)
	})
}

func (c *cluster) pendingAt(id ring.NodeID, key string) register.Pending {
	ref, _, _ := c.nodes[id].Place("b", key)
	o, _ := c.nodes[id].Replica.Get(ref)
	return register.PendingOf(o)
}

func TestTransactionSurvivesTheLossOfItsCoordinator(t *testing.T) {
	for action, want := range map[register.Action][]int64{register.Commit: {0, 0}, register.Resolve: {-5, 5}} {
		withTwoAccounts(t, func(c *cluster, other string, outsider, owner ring.NodeID) {
			c.dieAt(outsider, action)
			first := transfer("k", other, 5)
			nowMS := time.Now().UnixMilli()
			first.Attempt = datatype.Attempt{ID: newOp(), Kind: object.AttemptFirst, FirstSentMS: nowMS}
			_, _ = c.transact(outsider, first)

			if c.pendingAt(c.owners(other)[0], other).Holder == nil {
				c.t.Fatalf("after action %d, the coordinator has left no intent", action)
			}
			if got := c.balances(owner, "k", other); !slices.Equal(got, want) {
				c.t.Errorf("after action %d, the balances are %v, want %v", action, got, want)
			}

			retry := first
			retry.Kind = object.AttemptRetry
			res, err := c.transact(owner, retry)
			if err != nil || res.IsRepeated != (want[1] == 5) ||
				res.Results[0].Put.Count != -5 || res.Results[1].Put.Count != 5 {
				c.t.Errorf("after action %d, the retry returns %+v and %v", action, res, err)
			}
		})
	}
}

func TestTidyFinishesAnAbandonedCommit(t *testing.T) {
	withTwoAccounts(t, func(c *cluster, other string, outsider, owner ring.NodeID) {
		c.dieAt(outsider, register.Resolve)
		_, _ = c.transact(outsider, transfer("k", other, 5))
		time.Sleep(2 * time.Second)

		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		defer cancel()

		ref, _, _ := c.nodes[owner].Place("b", "k")
		due, _ := c.nodes[owner].Replica.DueRegisters("b", time.Now().UnixMilli())
		if err := c.nodes[owner].Transactions.Tidy(ctx, ref); err != nil || !slices.Contains(due, ref) {
			c.t.Fatalf("the due keys are %v, and Tidy returns %v", due, err)
		}

		anchor, rest := c.pendingAt(owner, "k"), c.pendingAt(c.owners(other)[0], other)
		if got := c.balances(owner, "k", other); len(anchor.Committed) > 0 || rest.Holder != nil || got[1] != 5 {
			c.t.Errorf("%+v and %+v remain, and the balances are %v", anchor, rest, got)
		}
	})
}

// The anchor's owner commits, but its reply is lost. The coordinator must not discard the intent.
func TestTransactionWhoseCommitLosesItsReply(t *testing.T) {
	withTwoAccounts(t, func(c *cluster, other string, outsider, owner ring.NodeID) {
		var hasLost atomic.Bool
		c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
			err := next(ctx, call)
			if req, ok := call.Request.(*paxos.ProposeRequest); ok && req.Ref.Key == "k" && !hasLost.Swap(true) {
				return rpc.ErrUnknown
			}
			return err
		})

		res, err := c.transact(outsider, transfer("k", other, 5))
		got := c.balances(owner, "k", other)
		if err != nil || res.Results[0].Put.Count != -5 || got[0] != -5 || got[1] != 5 {
			c.t.Errorf("the result is %+v, the error %v, and the balances are %v", res, err, got)
		}
	})
}

func TestUnavailableAnchorLeavesNoKeyLocked(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		down, other := owners[:2], ""
		for i := 0; other == ""; i++ {
			if key := fmt.Sprint("other", i); !slices.Contains(c.owners(key), down[0]) {
				other = key
			}
		}
		c.Net.SetFault(rpctest.Down, down...)
		c.untilUnusable(owners[2], down[0])
		c.untilUnusable(owners[2], down[1])

		// The owner that is left has accepted nothing, so the commit has certainly failed.
		if _, err := c.transact(owners[2], transfer("k", other, 5)); err == nil || route.MayHaveApplied(err) {
			c.t.Fatalf("the error is %v", err)
		}
		if got := c.balances(owners[2], other); !slices.Equal(got, []int64{0}) {
			c.t.Errorf("the balance is %v", got)
		}
	})
}

func TestCompetingTransactionsAndWritesAllSucceed(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, _ []ring.NodeID) {
		c.Net.SetDelay(time.Millisecond)
		nodes, keys := append(c.owners("k"), c.others("k")...), []string{"a", "b", "c", "d"}

		var clients sync.WaitGroup
		for i := range 20 {
			clients.Go(func() {
				for range 10 {
					at, order := nodes[i%len(nodes)], rand.Perm(len(keys))
					tx := transfer(keys[order[0]], keys[order[1]], 2)
					var err error

					switch i % 4 {
					case 0:
						w := Write{Bucket: "b", Key: keys[order[0]], Consistency: agreed, Op: &datatype.Add{}}
						_, err = c.put(at, w)
					case 1:
						if got := c.balances(at, keys...); len(got) > 0 && got[0]+got[1]+got[2]+got[3] != 0 {
							c.t.Errorf("the balances are %v", got)
						}
					case 2:
						tx.Operations = append(tx.Operations,
							Operation{Bucket: "b", Key: keys[order[2]], Op: &datatype.Add{}})
						fallthrough
					default:
						_, err = c.transact(at, tx)
					}
					if err != nil {
						c.t.Errorf("client %d: %v", i, err)
					}
				}
			})
		}
		clients.Wait()

		time.Sleep(time.Second)
		for _, key := range keys {
			if p := c.pendingAt(c.owners(key)[0], key); p.Holder != nil || len(p.Committed) > 0 {
				c.t.Errorf("%s still has %+v", key, p)
			}
		}
	})
}

func TestTokenOutlastsTheHistoryOfItsKey(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		order := Write{Bucket: "b", Key: "k", Consistency: agreed, Op: &datatype.Add{Delta: 1}, Token: newOp()}
		order.ID, order.Kind = newOp(), object.AttemptRetry
		c.mustPut(owners[0], order)

		for range 2 * register.MaxHistory {
			time.Sleep(13 * time.Second)
			c.mustPut(owners[0], registerIncrement())
		}
		if res := c.mustPut(owners[1], order); res.Count != 1 {
			c.t.Errorf("after 28 minutes, the repeated write returns %d", res.Count)
		}

		changed := order
		changed.ID = newOp()
		if _, err := c.put(owners[1], changed); !errors.Is(err, datatype.ErrKeyReused) {
			c.t.Errorf("another write with the token returns %v", err)
		}

		time.Sleep(5 * time.Minute)
		if res := c.mustPut(owners[1], order); res.Count != 2*register.MaxHistory+2 {
			c.t.Errorf("after the token has expired, the write returns %d", res.Count)
		}
	})
}

// whileBusy runs f while clients on all nodes keep calling write.
func (c *cluster) whileBusy(write func(client int, at ring.NodeID) error, f func()) {
	c.Net.SetDelay(time.Millisecond)
	nodes := append(c.owners("k"), c.others("k")...)

	var isDone atomic.Bool
	var clients sync.WaitGroup
	for i := range 40 {
		clients.Go(func() {
			for !isDone.Load() {
				if err := write(i, nodes[i%len(nodes)]); err != nil {
					c.t.Errorf("client %d: %v", i, err)
					return
				}
			}
		})
	}

	time.Sleep(100 * time.Millisecond)
	f()
	isDone.Store(true)
	clients.Wait()
}

func (c *cluster) increment(at ring.NodeID, key string) error {
	_, err := c.put(at, Write{Bucket: "b", Key: key, Consistency: agreed, Op: &datatype.Add{Delta: 1}})
	return err
}

// countMatches counts the messages between nodes that match.
func (c *cluster) countMatches(matches func(rpctest.Call) bool) *atomic.Int64 {
	count := new(atomic.Int64)
	c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
		if matches(call) {
			count.Add(1)
		}
		return next(ctx, call)
	})
	return count
}

func stepOf(call rpctest.Call) register.Step {
	if req, ok := call.Request.(*paxos.ProposeRequest); ok && req.Change.Step != nil {
		return *req.Change.Step
	}
	return register.Step{}
}

func isHold(call rpctest.Call) bool { return call.Method.Name == "hold_back_writes" }

func TestReadOfBusyKeysLocksNothing(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		checks := c.countMatches(func(call rpctest.Call) bool { return stepOf(call).IsCheck })

		c.whileBusy(func(client int, at ring.NodeID) error {
			if client%2 == 0 {
				return c.increment(at, []string{"x", "y"}[rand.N(2)])
			}
			order := rand.Perm(3)
			_, err := c.transact(at, transfer("abc"[order[0]:][:1], "abc"[order[1]:][:1], 2))
			return err
		}, func() {
			for range 5 {
				if got := c.balances(owners[0], "a", "b", "c", "x", "y"); len(got) > 0 && got[0]+got[1]+got[2] != 0 {
					t.Errorf("the balances are %v", got)
				}
			}
		})

		if n := checks.Load(); n > 0 {
			t.Errorf("the reads have sent %d steps", n)
		}
	})
}

func TestReadOfOneBusyKeyDelaysNoWrite(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		holds := c.countMatches(isHold)
		c.whileBusy(func(_ int, at ring.NodeID) error { return c.increment(at, "k") }, func() {
			if got := c.balances(owners[0], "a", "k", "b"); len(got) == 0 || got[1] == 0 || holds.Load() > 0 {
				t.Errorf("the values are %v, after %d requests to hold back writes", got, holds.Load())
			}
		})
	})
}

func TestWritesResumeAfterTheLossOfAReader(t *testing.T) {
	withTwoAccounts(t, func(c *cluster, other string, outsider, owner ring.NodeID) {
		var holds atomic.Int64
		c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
			if isHold(call) && call.To == owner && holds.Add(1) > 1 { // The renewals and the end are lost.
				return rpc.ErrUnknown
			}
			return next(ctx, call)
		})

		c.whileBusy(func(_ int, at ring.NodeID) error { return c.increment(at, []string{"k", other}[rand.N(2)]) },
			func() { c.balances(outsider, "k", other) })
		if holds.Load() == 0 {
			c.t.Fatal("the read has held back no write")
		}

		wantDelay(c.t, 250*time.Millisecond, func() { _ = c.increment(owner, "k") })
	})
}

func TestTransactionsOnTheSameKeysRarelyStartAgain(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, _ []ring.NodeID) {
		var tx Transaction
		for key := range 10 {
			increment := Operation{Bucket: "b", Key: fmt.Sprint(key), Op: &datatype.Add{Delta: 1}}
			tx.Operations = append(tx.Operations, increment)
		}

		var commits atomic.Int64
		locks := c.countMatches(func(call rpctest.Call) bool { return stepOf(call).Action == register.Lock })
		c.whileBusy(func(_ int, at ring.NodeID) error {
			commits.Add(1)
			_, err := c.transact(at, tx)
			return err
		}, func() { time.Sleep(time.Second) })

		if locks.Load() > 20*commits.Load() {
			t.Errorf("%d transactions of ten keys have sent %d locks", commits.Load(), locks.Load())
		}
	})
}

func TestTransactionsOfOneCoordinatorTakeTurns(t *testing.T) {
	withTwoAccounts(t, func(c *cluster, other string, outsider, _ ring.NodeID) {
		discards := c.countMatches(func(call rpctest.Call) bool {
			return stepOf(call).Action == register.Resolve && stepOf(call).Version == 0
		})

		keys := []string{"k", other}
		c.whileBusy(func(client int, _ ring.NodeID) error {
			_, err := c.transact(outsider, transfer(keys[client%2], keys[1-client%2], 1))
			return err
		}, func() {})

		if n := discards.Load(); n > 0 {
			c.t.Errorf("%d attempts have yielded", n)
		}
	})
}
