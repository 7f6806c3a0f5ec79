package e2e

import (
	"context"
	"errors"
	"testing"
	"time"

	"starling/client"
)

const leaseTTL = 4 * time.Second

func (c *cluster) lock(via *client.Client, owner string, after uint64) *client.Lease {
	c.t.Helper()
	l, err := via.Lock(c.t.Context(), "locks", "k", &client.LockOptions{Owner: owner, TTL: leaseTTL})
	noError(c.t, err)
	if h, err := via.Holder(c.t.Context(), "locks", "k"); err != nil ||
		h.Owner != owner || h.Fence != l.Fence || l.Fence <= after {
		c.t.Fatalf("%s has the fence %d after %d, and the holder is %+v, %v", owner, l.Fence, after, h, err)
	}
	return l
}

func wantError(t *testing.T, description string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got %v, want %v", description, got, want)
	}
}

func TestLeases(t *testing.T) {
	simulate(t, 3, []string{"STARLING_PARTITIONS=4"}, func(t *testing.T, c *cluster) {
		const key = "/v1/buckets/locks/keys/k"
		ctx := t.Context()
		all := c.dial(1, 2, 3)
		if _, err := all.Lock(ctx, "locks", "k", nil); err == nil {
			t.Fatal("a lease was granted in a bucket that is not linearizable")
		}

		c.do(200, "PUT", 1, "/v1/buckets/locks", linearizable)

		ada := c.lock(c.dial(1), "ada", 0)
		// like a renewal whose response was lost
		c.do(204, "PUT", 2, key+"?ttl=4s", string(c.do(200, "GET", 2, key, "").body))
		time.Sleep(2 * leaseTTL)

		_, err := all.Lock(ctx, "locks", "k", &client.LockOptions{NoWait: true})
		wantError(t, "while it is renewed", err, client.ErrLocked)

		c.run("kill", "1")
		bob := c.lock(all, "bob", ada.Fence)
		wantError(t, "a holder that is cut off, by the time the next begins",
			context.Cause(ada.Context()), client.ErrLeaseLost)
		wantError(t, "breaking an old lease", all.BreakLease(ctx, "locks", "k", ada.Fence), client.ErrLeaseLost)

		time.Sleep(leaseTTL)
		noError(t, bob.Context().Err())

		noError(t, all.BreakLease(ctx, "locks", "k", bob.Fence))
		eve := c.lock(all, "eve", bob.Fence)
		<-bob.Context().Done()
		wantError(t, "unlocking a broken lease", bob.Unlock(ctx), client.ErrLeaseLost)

		noError(t, eve.Unlock(ctx))
		c.do(404, "GET", 2, key, "")

		terms := 0
		done := errors.New("done")
		wantError(t, "a leader that is deposed stands again",
			all.Elect(ctx, "locks", "k", nil, func(term context.Context, fence uint64) error {
				terms++
				if terms == 2 {
					return done
				}
				noError(t, all.BreakLease(ctx, "locks", "k", fence))
				<-term.Done()
				return term.Err()
			}), done)
		c.do(404, "GET", 2, key, "")
	})
}
