package coordinator

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/rpc"
	"starling/internal/rpc/rpctest"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/datatype/redisvalue"
	"starling/store/object"
	"starling/store/version"
)

// Each test in this file causes an anomaly from docs/reference/guarantees.md, and shows that the
// remedy on that page prevents it.

// runInBubble runs a subtest in virtual time.
func runInBubble(t *testing.T, name string, test func(t *testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// putOnSide performs a write at the first of the given nodes, while only those nodes are reachable.
// The next write has a later timestamp.
func (c *cluster) putOnSide(req Write, side ...ring.NodeID) PutResult {
	c.t.Helper()
	defer time.Sleep(time.Millisecond)
	defer c.isolate(side...)()
	return c.mustPut(side[0], req)
}

// putAtLoneOwner performs a write at an owner that reaches only a fallback. A strict write must
// fail there, and is retried once the key's second owner is reachable.
func (c *cluster) putAtLoneOwner(req Write, owner, fallback ring.NodeID) PutResult {
	c.t.Helper()
	if !req.Consistency.Strict {
		return c.putOnSide(req, owner, fallback)
	}

	heal := c.isolate(owner, fallback)
	if _, err := c.put(owner, req); err == nil {
		c.t.Fatal("a strict write succeeded with one owner")
	}
	heal()

	return c.putOnSide(req, owner, c.owners("k")[1])
}

// wantLiveValues checks the values that a read of the key "k" shows in a mode, in any order.
func (c *cluster) wantLiveValues(at ring.NodeID, mode datatype.Mode, req GetRequest, want ...string) {
	c.t.Helper()
	req.Key = "k"
	_, res := c.show(at, mode, req)

	var got []string
	for _, s := range datatype.Read(mode, res.Object, time.Now().UnixMilli()).Live {
		got = append(got, string(s.Value))
	}

	slices.Sort(got)
	if !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		c.t.Errorf("the read shows %q, want %q", got, want)
	}
}

// Bob replaces Alice's value at the first owner. Carol's context then removes Alice's value from
// the third owner, and a read misses the first owner.
func TestStrictWritesKeepAReplacementVisible(t *testing.T) {
	for name, tc := range map[string]struct {
		isStrict bool
		want     []string
	}{
		"sloppy": {false, []string{"carol 2"}},
		"strict": {true, []string{"bob", "carol 2"}},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := newCluster(t, 5, nil).withHints()
			owners, others := c.owners("k"), c.others("k")
			put := func(value string, seen version.Vector, owner, fallback ring.NodeID) version.Vector {
				req := putReq("k", value, Consistency{Strict: tc.isStrict})
				req.Context = seen
				return c.putAtLoneOwner(req, owner, fallback).Context
			}

			alice := c.mustPut(owners[0], putReq("k", "alice", all)).Context
			put("bob", alice, owners[0], others[0])
			carol := put("carol 1", nil, owners[0], others[0])
			put("carol 2", carol, owners[2], others[1])

			c.refuseOnly(owners[0])
			read := GetRequest{Consistency: Consistency{Strict: true}}
			c.wantLiveValues(owners[2], datatype.Siblings, read, tc.want...)
		})
	}
}

func TestContextOrLWWReplacesAValueThatAPutCannotFind(t *testing.T) {
	for name, tc := range map[string]struct {
		mode       datatype.Mode
		hasContext bool
		want       []string
	}{
		"no remedy": {datatype.Siblings, false, []string{"old", "new"}},
		"context":   {datatype.Siblings, true, []string{"new"}},
		"lww":       {datatype.LWW, false, []string{"new"}},
	} {
		// A strict retry finds the old value, but must assume that it is newer.
		for attempt, isRetry := range map[string]bool{"sloppy put": false, "strict retry": true} {
			runInBubble(t, name+", "+attempt, func(t *testing.T) {
				c := newCluster(t, 5, nil).withHints().inMode(bucket.Properties{Mode: tc.mode})
				side, majority := c.sides()
				old := c.putOnSide(plainReq("k", "old"), majority...)

				req := plainReq("k", "new")
				req.Consistency.Strict = isRetry
				if isRetry {
					req.Kind, req.Age = object.AttemptRetry, time.Minute
					side = majority
				}
				if tc.hasContext {
					req.Scope, req.Context = datatype.SupersedeSeen, old.Context
				}

				c.putOnSide(req, side...)
				c.wantLiveValues(side[0], tc.mode, GetRequest{Consistency: all}, tc.want...)
			})
		}
	}
}

// An edit's response is lost. Its retry reaches an owner that has a later write, but has missed the
// first attempt.
func TestContextOrStrictnessProtectsLaterWritesFromARetry(t *testing.T) {
	const later = `{"a":"later"}`
	for name, tc := range map[string]struct {
		edit                 string
		hasContext, isStrict bool
		want                 string
	}{
		"removal":                  {edit: `{"a":null}`, want: `{}`},
		"removal with a context":   {edit: `{"a":null}`, hasContext: true, want: later},
		"strict removal":           {edit: `{"a":null}`, isStrict: true, want: later},
		"overwrite":                {edit: `{"a":"retried"}`, want: `{"a":"retried"}`},
		"overwrite with a context": {edit: `{"a":"retried"}`, hasContext: true, want: later},
		"strict overwrite":         {edit: `{"a":"retried"}`, isStrict: true, want: later},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := newCluster(t, 5, nil).withHints().inMode(mapping)
			owners, fallback := c.owners("k"), c.others("k")[0]
			old := c.putOnSide(patchReq(`{"a":"old"}`), owners...)

			edit := patchReq(tc.edit)
			edit.Consistency.Strict = tc.isStrict
			if tc.hasContext {
				edit.Scope, edit.Context = datatype.SupersedeSeen, old.Context
			}

			began := time.Now()
			c.putOnSide(edit, owners[0], owners[1])
			c.putOnSide(patchReq(later), owners[2], fallback)

			edit.Kind, edit.Age = object.AttemptRetry, time.Since(began)
			c.putAtLoneOwner(edit, owners[2], fallback)
			c.wantMap(owners[0], atAll, tc.want)
		})
	}
}

// A read sees an attempt that only one owner has, and that owner then loses it.
func TestRemovalAfterTheAcknowledgementCoversARetriedWrite(t *testing.T) {
	for name, tc := range map[string]struct {
		readsAgain bool
		want       string
	}{
		"read before the acknowledgement": {false, `{"a":1,"b":2}`},
		"read after the acknowledgement":  {true, `{"a":1}`},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := newCluster(t, 3, nil).inMode(mapping)
			owners := c.owners("k")
			c.putOnSide(patchReq(`{"a":1}`), owners...)
			loseAttempt := c.snapshot(owners[0])

			write := patchReq(`{"b":2}`)
			c.Net.SetFault(lostCopies, owners[1:]...)
			_, err := c.put(owners[0], write)
			wantQuorumError(t, err, 2, 1, true)

			heal := c.isolate(owners[0])
			read := c.wantMap(owners[0], one, `{"a":1,"b":2}`)
			loseAttempt()
			heal()

			write.Kind = object.AttemptRetry
			c.putOnSide(write, owners...)
			if tc.readsAgain {
				read = c.wantMap(owners[0], one, `{"a":1,"b":2}`)
			}

			remove := patchReq(`{"b":null}`)
			remove.Scope = datatype.SupersedeSeen
			remove.Context = datatype.Read(datatype.Map, read.Object, time.Now().UnixMilli()).Context
			c.mustPut(owners[0], remove)
			c.wantMap(owners[0], atAll, tc.want)
		})
	}
}

// The first owner stores a SET and then freezes, so the SET moves to the second owner. It has
// KEEPTTL, because the next write would record the ID of a plain SET as replaced.
func TestSynchronizedClocksOrderAMovedSetBeforeTheNextWrite(t *testing.T) {
	for want, skew := range map[string]time.Duration{"moved": 1900 * time.Millisecond, "next": 0} {
		runInBubble(t, "skew of "+skew.String(), func(t *testing.T) {
			var offsets []*atomic.Int64
			c := cellCluster(t, func(o *Options) {
				offset := new(atomic.Int64)
				offsets = append(offsets, offset)
				o.Now = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
			})

			first, via := c.owners("k")[0], c.others("k")[0]
			c.mustPut(via, setReq("old"))
			synctest.Wait()
			offsets[slices.Index(c.IDs, first)].Store(int64(skew))

			c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
				if call.From != first || call.Method != replicateMethod.Endpoint {
					return next(ctx, call)
				}

				c.setFault(first, hung)
				<-ctx.Done()
				return rpc.ErrUnknown
			})
			c.mustPut(via, editReq(redisvalue.Edit{Verb: redisvalue.Assign, Value: []byte("moved"), KeepExpiry: true}))
			c.mustPut(via, setReq("next"))

			time.Sleep(time.Minute) // The frozen owner's requests must end.
			c.Net.Intercept(c.interceptCopies)
			c.refuseOnly()
			if got, _ := c.show(via, datatype.Redis, GetRequest{Key: "k", Consistency: all}); got != want {
				t.Errorf("the key holds %q, want %q", got, want)
			}
		})
	}
}

// The owner that receives the retry has missed both the first attempt and its replacement.
func TestRetriedLinearizablePutDoesNotReturn(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		req := putReq("k", "retried", agreed)
		first := c.putOnSide(req, owners[0], owners[1])
		c.putOnSide(putReq("k", "replacement", agreed), owners[0], owners[1])

		req.Kind = object.AttemptRetry
		if retry := c.putOnSide(req, owners[2], owners[1]); retry.Dot != first.Dot {
			t.Errorf("the retry returned the version %v, want %v", retry.Dot, first.Dot)
		}
		c.wantRegister(owners[2], "replacement")
	})
}

func TestStoppingAHangingOwnerEndsTheWaitForItsVote(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		c.restarted(owners[1])
		c.reportAllAlive.Store(true) // A node whose disk hangs still gossips.
		c.setFault(owners[2], hung)

		req := putReq("k", "v", agreed)
		if _, err := c.put(owners[0], req); err == nil {
			t.Fatal("a write succeeded without the third vote")
		}

		c.setFault(owners[2], refused)
		c.mustPut(owners[0], req)
		c.wantRegister(owners[0], "v")
	})
}

// incrementAt runs an INCR at the given owner, without forwarding it to the first owner.
func incrementAt(ctx context.Context, owner *Coordinator, mode datatype.Mode) (int64, error) {
	req := editReq(incrementCell)
	if mode == datatype.Redis {
		res, err := owner.HandleForward(ctx, newForwardRequest(req, 0))
		return res.Edited.N, err
	}

	k := owner.registerRequest(&req)
	k.Via = owner.Self
	res, err := owner.decide(ctx, k)
	return res.Edited.N, err
}

// All owners run an INCR of one key at once, as they can when they disagree on who is up.
func TestLinearizableIncrReturnsEachNumberOnce(t *testing.T) {
	for mode, want := range map[datatype.Mode][]int64{datatype.Redis: {1, 1, 1}, datatype.Linearizable: {1, 2, 3}} {
		runInBubble(t, mode.String(), func(t *testing.T) {
			c := newCluster(t, 3, nil).inMode(bucket.Properties{Mode: mode})
			c.Net.Intercept(func(ctx context.Context, call rpctest.Call, next rpctest.Deliver) error {
				// With delays in both directions, all owners read, then write, and then replicate.
				time.Sleep(time.Millisecond)
				defer time.Sleep(time.Millisecond)
				return next(ctx, call)
			})

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			got := make([]int64, len(c.IDs))
			var wg sync.WaitGroup
			for i, id := range c.IDs {
				wg.Go(func() {
					var err error
					if got[i], err = incrementAt(ctx, c.nodes[id], mode); err != nil {
						t.Error(err)
					}
				})
			}
			wg.Wait()
			time.Sleep(time.Second) // The last replica writes must finish.

			if slices.Sort(got); !slices.Equal(got, want) {
				t.Errorf("INCR returned %v, want %v", got, want)
			}
		})
	}
}
