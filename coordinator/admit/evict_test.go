package admit

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The source of these tests is docs/design/admission.md, "Slow and idle clients".

type interruptFunc func()

func (f interruptFunc) Interrupt(<-chan struct{}) { f() }

// uploads runs uploads that last until they are evicted or the test ends.
type uploads struct {
	c       *Controller
	ctx     context.Context
	running sync.WaitGroup
}

const uploadBytes = 64 << 10

// uploadLimits has room for 32 uploads in each resource.
var uploadLimits = map[string]Options{
	"slots":   {Requests: 32},
	"buffers": {Bytes: 32 * uploadBytes},
	"window":  {Bytes: 64 * uploadBytes, MinWindowBytes: mib, MaxWait: time.Second, TargetLatency: time.Second},
}

func atEveryLimit(t *testing.T, test func(*testing.T, *uploads)) {
	for name, o := range uploadLimits {
		t.Run(name, func(t *testing.T) { withUploads(t, o, test) })
	}
}

func withUploads(t *testing.T, o Options, test func(*testing.T, *uploads)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		u := &uploads{c: New(o), ctx: ctx}
		test(t, u)

		cancel()
		u.running.Wait()
		wantIdle(t, u.c)
	})
}

// start begins an upload at the given bytes per second. It returns nil if the upload is rejected.
func (u *uploads) start(tenant Tenant, rate int) (isEvicted *atomic.Bool) {
	ticket, buffers := u.c.Ticket(tenant), u.c.Buffers(tenant)
	if ticket.Wait(u.ctx, write(uploadBytes), timeout) != nil || !buffers.Reserve(uploadBytes) {
		ticket.Release()
		return nil
	}

	isEvicted = new(atomic.Bool)
	u.running.Go(func() {
		defer ticket.Release()
		defer buffers.Release(uploadBytes)

		ctx, cancel := context.WithCancel(u.ctx)
		defer cancel()

		client := u.c.Client(interruptFunc(cancel))
		client.Ticket, client.Buffers = &ticket, &buffers
		for pause := time.Duration(0); ctx.Err() == nil; pause = time.Second {
			_, err := client.Receive(func([]byte) (int, error) {
				select {
				case <-time.After(pause):
				case <-ctx.Done():
				}
				return rate, nil
			}, nil)
			isEvicted.Store(err == ErrEvicted)
		}
	})

	time.Sleep(31 * time.Millisecond)
	return isEvicted
}

func TestSlowUsersDoNotLockOutAnother(t *testing.T) {
	for _, users := range []int{1, 2, 8} {
		for _, rate := range []int{0, 1, 2 * minRate} {
			atEveryLimit(t, func(t *testing.T, u *uploads) {
				light := u.start(Tenant{User: "light"}, 1)
				for i := range 50 * users {
					u.start(Tenant{User: fmt.Sprint(i / 50), Bucket: fmt.Sprint(i / 33)}, rate)
				}

				if first, second := u.start(bob, minRate), u.start(bob, minRate); first == nil || second == nil {
					t.Errorf("%d users at %d bytes per second locked out another", users, rate)
				}
				if light.Load() {
					t.Errorf("%d users at %d bytes per second evicted a single upload", users, rate)
				}
			})
		}
	}
}

func TestOnlyStalledUploadsAreEvictedWithinATenant(t *testing.T) {
	atEveryLimit(t, func(t *testing.T, u *uploads) {
		steady, stalled := u.start(noisy, 2*minRate), u.start(noisy, 1)
		time.Sleep(time.Minute)
		if stalled.Load() {
			t.Error("an upload was evicted although no limit was reached")
		}

		for range 200 {
			if u.start(noisy, 0) == nil {
				t.Error("an upload was rejected because of stalled ones")
				break
			}
		}
		if steady.Load() || !stalled.Load() {
			t.Errorf("evicted: the steady upload %v, the stalled one %v", steady.Load(), stalled.Load())
		}
		if got := u.c.Stats().WindowBytes; got != u.c.maxWindow {
			t.Errorf("slow clients shrank the window to %d bytes", got)
		}
	})
}

func TestOneUserCannotTakeTheWholeReserve(t *testing.T) {
	c := New(Options{Requests: 32})
	for _, tt := range []struct {
		tenant Tenant
		want   int
	}{{noisy, 32}, {quiet, 2}, {bob, 2}} {
		n := 0
		for new(c.Ticket(tt.tenant)).Wait(t.Context(), Work{}, timeout) == nil {
			n++
		}
		if n != tt.want {
			t.Errorf("%v got %d slots, want %d", tt.tenant, n, tt.want)
		}
	}
}

func TestOverheadIsTakenFromTheHeaviestOwner(t *testing.T) {
	for _, setOwner := range []func(*Client, string){
		func(cl *Client, name string) { cl.Stranger = name },
		func(cl *Client, name string) { cl.Tenant.User = name },
	} {
		synctest.Test(t, func(t *testing.T) {
			c := New(Options{Waits: 1})
			clients := make([]Client, 100)
			for i := range clients {
				clients[i] = c.Client(interruptFunc(func() {}))
				clients[i].Overhead = mib
				setOwner(&clients[i], fmt.Sprint(i == 0 || i == 99))
				clients[i].Begin()
			}

			time.Sleep(2 * SlowTime)
			if n := len(c.SlowRequests()); n*mib > maxOverheadBytes {
				t.Errorf("%d MiB are held", n)
			}
			if clients[0].End(0) != nil || clients[99].End(0) != nil {
				t.Error("a request of the lighter owner was evicted")
			}
		})
	}
}

func TestResponsesMayUseTheMemoryOfFreeWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(Options{Waits: 3000})
		clients := make([]Client, c.Waits.Limit())
		for i := range clients {
			clients[i] = c.Client(interruptFunc(func() {}))
			clients[i].Overhead = 33 << 10
			clients[i].Begin()
		}

		time.Sleep(time.Second)
		if n := len(c.SlowRequests()); n != len(clients) {
			t.Errorf("only %d of %d responses remain", n, len(clients))
		}

		for range clients {
			c.Waits.Enter(bob, nil)
		}
		time.Sleep(time.Second)
		if n := len(c.SlowRequests()); n*33<<10 > maxOverheadBytes {
			t.Errorf("%d responses remain although all waits are in use", n)
		}
	})
}

func TestSteadyUploadsLeaveMemoryForTheirOwnBucket(t *testing.T) {
	withUploads(t, uploadLimits["window"], func(t *testing.T, u *uploads) {
		for i := range 100 {
			isEvicted := u.start(noisy, 2*minRate)
			if isEvicted == nil {
				t.Errorf("upload %d was rejected because of slow ones", i)
				return
			}

			defer func() {
				if i < 32 && isEvicted.Load() {
					t.Errorf("upload %d was evicted from the window", i)
				}
			}()
		}
	})
}

// A body starts one round trip late after "Expect: 100-continue" (RFC 9110, section 10.1.1).
func TestQueuedUploadsDoNotEvictDistantOnes(t *testing.T) {
	withUploads(t, uploadLimits["window"], func(t *testing.T, u *uploads) {
		first := u.start(noisy, 0)
		for range 40 {
			u.start(noisy, 0)
		}

		if first.Load() {
			t.Error("an upload was evicted within two seconds")
		}
	})
}
