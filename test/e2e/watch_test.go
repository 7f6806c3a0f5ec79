package e2e

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/client"
)

// maxWakeDelay is how long a change may take to end a wait, in virtual time. Polling would take
// longer.
const maxWakeDelay = 200 * time.Millisecond

// follower receives the states of a key from the Go client. An absent key is the empty string.
type follower struct {
	t      *testing.T
	states chan string
}

// follow watches a key until stop is called.
func follow(t *testing.T, via *client.Client, bucket, key string, o *client.WatchOptions) (f follower, stop func()) {
	f = follower{t, make(chan string, 100)}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for change, err := range via.Watch(ctx, bucket, key, o) {
			switch {
			case err != nil:
				f.states <- err.Error()
			case change.Value == nil:
				f.states <- ""
			default:
				f.states <- string(change.Value.Data)
			}
		}
	})

	return f, func() { cancel(); running.Wait() }
}

// want checks that the next state arrives in time and is the given one.
func (f follower) want(within time.Duration, state string) {
	f.t.Helper()
	select {
	case got := <-f.states:
		if got != state {
			f.t.Fatalf("the watch delivered %q, want %q", got, state)
		}
	case <-time.After(within):
		f.t.Fatalf("the watch did not deliver %q within %v", state, within)
	}
}

func TestWaitInEveryMode(t *testing.T) {
	simulate(t, 3, []string{"STARLING_PARTITIONS=4"}, func(t *testing.T, c *cluster) {
		for _, mode := range []string{"siblings", "lww", "counter", "map", "redis", "linearizable"} {
			t.Log(mode)
			c.declare(mode, `{"conflicts":"`+mode+`"}`)
			key, value := "/v1/buckets/"+mode+"/keys/k", "7"
			if mode == "map" {
				value = `{"a":7}`
			}

			write := func(query string) {
				if mode == "counter" {
					c.do(200, "POST", 1, key+"/add"+query, `{"delta":7}`)
				} else {
					c.do(204, "PUT", 1, key+query, value)
				}
			}

			f, stop := follow(t, c.dial(2), mode, "k", nil)
			f.want(maxWakeDelay, "")
			write("")
			f.want(maxWakeDelay, value)

			c.do(204, "DELETE", 3, key, "")
			f.want(maxWakeDelay, "")
			write("?ttl=500ms")
			f.want(maxWakeDelay, value)
			f.want(500*time.Millisecond+maxWakeDelay, "")

			stop()

			// The key comes and goes between two waits, which go to different nodes.
			absent := c.do(404, "GET", 1, key, "").Header.Get("ETag")
			c.do(304, "GET", 2, key+"?wait=10ms", "", "If-None-Match", absent)
			write("")
			c.do(204, "DELETE", 1, key, "")
			c.do(404, "GET", 3, key+"?wait=30s", "", "If-None-Match", absent)
		}

		// A Redis key expires by a command that is not the write of its value.
		c.redis(1, "HSET", "h", "a", "1")
		f, stop := follow(t, c.dial(2), "redis", "h", nil)
		defer stop()

		f.want(maxWakeDelay, `{"a":"1"}`)
		c.redis(3, "PEXPIRE", "h", "500")
		f.want(maxWakeDelay, `{"a":"1"}`)
		f.want(500*time.Millisecond+maxWakeDelay, "")
	})
}

func TestWaitAcrossDroppedBucket(t *testing.T) {
	simulate(t, 3, []string{"STARLING_PARTITIONS=4"}, func(t *testing.T, c *cluster) {
		const bucket, key = "/v1/buckets/b", "/v1/buckets/b/keys/k"
		c.declare("b", linearizable)
		old := c.do(204, "PUT", 1, key, "old").Header.Get("ETag")
		f, stop := follow(t, c.dial(2), "b", "k", nil)
		defer stop()

		f.want(maxWakeDelay, "old")
		c.do(204, "DELETE", 1, bucket+"?confirm=b", "")
		f.want(maxWakeDelay, "")

		c.declare("b", linearizable)
		c.do(204, "PUT", 1, key, "new")
		f.want(maxWakeDelay, "new")

		// The first write of the new bucket must not have the version of the first write of the old
		// one.
		c.do(200, "GET", 3, key+"?wait=1s", "", "If-None-Match", old)
	})
}

func TestWatchThroughFailuresAndMoves(t *testing.T) {
	simulate(t, 4, []string{"STARLING_PARTITIONS=4"}, func(t *testing.T, c *cluster) {
		const key = "/v1/buckets/b/keys/k?sloppy=false"
		owners := c.owners(1, "b", "k")
		other := 1 + 2 + 3 + 4 - owners[0] - owners[1] - owners[2]
		pinned, stop := follow(t, c.dial(other), "b", "k", nil)
		defer stop()

		moving, stop := follow(t, c.dial(owners...), "b", "k", nil) // It starts at the first owner.
		defer stop()

		want := func(value string) {
			t.Helper()
			pinned.want(maxWakeDelay, value)
			moving.want(maxWakeDelay, value)
		}

		put := func(value string) {
			t.Helper()
			c.do(204, "PUT", owners[2], key, value)
			want(value)
		}
		want("")

		c.run("kill", fmt.Sprint(owners[0]))
		put("after a kill")
		c.run("start", fmt.Sprint(owners[0]))
		began := time.Now()
		c.run("stop", fmt.Sprint(owners[1]))
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("a node with a waiting request and subscriptions took %v to stop", took)
		}

		put("after a stop")
		c.run("start", fmt.Sprint(owners[1]))

		c.do(202, "POST", other, "/v1/cluster/leave",
			fmt.Sprintf(`{"node":"n%d"}`, owners[0]), "Content-Type", "application/json")

		// until the new replica is subscribed
		for n := 0; n == 0 || c.metric(other, "starling_watch_subscriptions") == 0; n++ {
			put(fmt.Sprint("during a leave ", n))
		}

		c.awaitInSync(other)
		if !slices.Contains(c.owners(other, "b", "k"), other) {
			t.Fatal("the key has not moved")
		}
		put("after a leave")
	})
}

func TestHundredWaitersDoNotDisturbALease(t *testing.T) {
	simulate(t, 3, []string{"STARLING_PARTITIONS=4"}, func(t *testing.T, c *cluster) {
		const waiters, renewals, handovers = 100, 4, 3
		sum := func(name string, labels ...string) int {
			return int(c.metric(1, name, labels...) + c.metric(2, name, labels...) + c.metric(3, name, labels...))
		}

		c.declare("locks", linearizable)
		holder := c.lock(c.dial(1), "first", 0)
		via := c.dial(1, 2, 3)
		ctx, cancel := context.WithCancel(t.Context())
		var all sync.WaitGroup
		defer all.Wait()
		defer cancel()

		var leaders atomic.Int32
		elected := make(chan context.Context, waiters)
		resign := make(chan struct{})
		for range waiters {
			all.Go(func() {
				_ = via.Elect(ctx, "locks", "k", &client.LockOptions{TTL: leaseTTL}, func(
					term context.Context, _ uint64,
				) error {
					if leaders.Add(1) > 1 {
						t.Error("two leaders")
					}
					defer leaders.Add(-1)

					elected <- term
					select {
					case <-resign:
					case <-term.Done():
					}
					return nil
				})
			})
		}

		time.Sleep(maxWakeDelay)
		if n := sum("starling_http_waiting_requests "); n != waiters {
			t.Fatalf("%d requests are waiting, want %d", n, waiters)
		}

		const rounds = "starling_register_rounds_total"
		prepares := sum(rounds, `"prepare"`)
		confirms := sum(rounds, `"confirm"`)

		for range renewals {
			before, extended := holder.Deadline()
			<-extended
			if after, _ := holder.Deadline(); after.Sub(before) != leaseTTL/4 {
				t.Errorf("a renewal was sent %v after the previous one, so it needed a retry", after.Sub(before))
			}
		}

		if n := sum(rounds, `"prepare"`) - prepares; n > 0 {
			t.Errorf("%d prepare rounds: the waiters have preempted the holder", n)
		}
		if n := sum(rounds, `"confirm"`) - confirms; n > renewals*waiters/4 {
			t.Errorf("%d confirm rounds for %d renewals: the waiters do not share their reads", n, renewals)
		}

		noError(t, holder.Unlock(ctx))
		for range handovers {
			select {
			case term := <-elected:
				time.Sleep(leaseTTL / 2) // The new leader renews, after all other waiters have tried to acquire.
				noError(t, term.Err())
				resign <- struct{}{}
			case <-time.After(maxWakeDelay):
				t.Fatal("no waiter took over a released lease")
			}
		}
	})
}

// A client whose waits are rejected still gets the lease.
func TestLockWithoutWaiterSlots(t *testing.T) {
	simulate(t, 1, []string{"STARLING_PARTITIONS=4", "STARLING_MAX_CONNECTIONS=7"}, func(t *testing.T, c *cluster) {
		c.declare("locks", linearizable)
		for range 3 {
			_, stop := follow(t, c.dial(1), "locks", "other", nil)
			defer stop()
			time.Sleep(maxWakeDelay)
		}

		first := c.do(204, "PUT", 1, "/v1/buckets/locks/keys/k?ttl=1s", "another holder")
		wantIn(
			t,
			c.do(503, "GET", 1, "/v1/buckets/locks/keys/k?wait=1s", "", "If-None-Match", first.Header.Get("ETag")),
			"too-many-waiters",
		)
		noError(t, c.lock(c.dial(1), "ada", 0).Unlock(t.Context()))
	})
}
