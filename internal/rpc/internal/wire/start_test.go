package wire

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// holding answers every request with its payload, once it is released.
func holding(releases chan<- func(error)) func(context.Context, uint8, []byte, *Buffer) error {
	return func(_ context.Context, _ uint8, payload []byte, reply *Buffer) error {
		reply.B = append(reply.B, payload...)
		reply.Hold = func(release func(error)) { releases <- release }
		return nil
	}
}

// However a started call ends, its receiver is called exactly once.
func TestStartCallsReceiverOnce(t *testing.T) {
	type call struct {
		*Conn
		id      uint64
		release func(error)
	}

	lostTo := func(why error) func(outcome) bool {
		return func(o outcome) bool { return errors.Is(o.err, ErrLost) && errors.Is(o.err, why) }
	}

	for name, c := range map[string]struct {
		end  func(call)
		want func(outcome) bool
	}{
		"reply": {func(c call) { c.release(nil) }, func(o outcome) bool {
			return o.err == nil && string(o.payload) == "x"
		}},
		"error": {func(c call) { c.release(errors.New("no sync")) }, func(o outcome) bool {
			_, remote := errors.AsType[*RemoteError](o.err)
			return remote
		}},
		"deadline":   {func(c call) { time.Sleep(time.Second); c.release(nil) }, lostTo(context.DeadlineExceeded)},
		"stop":       {func(c call) { c.Stop(c.id, context.Canceled); c.release(nil) }, lostTo(context.Canceled)},
		"connection": {func(c call) { c.fail(ErrDead); c.release(nil) }, lostTo(ErrDead)},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				releases := make(chan func(error), 1)
				r := newRig(t, holding(releases))
				r.start()
				conn := r.get(t.Context())
				heard := make(waiter, 2)
				id := conn.Start(time.Now().Add(time.Second/2), 1, message("x"), heard)
				synctest.Wait()
				if len(heard) > 0 {
					t.Fatal("a held reply has arrived")
				}

				c.end(call{conn, id, <-releases})
				if o := <-heard; !c.want(o) {
					t.Errorf("the call ended with %q, %v", o.payload, o.err)
				}

				conn.Stop(id, context.Canceled)
				time.Sleep(time.Second)
				if len(heard) > 0 {
					t.Errorf("the call ended a second time: %v", (<-heard).err)
				}
			})
		})
	}
}

func TestStartAfterTheDeadlineSendsNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		releases := make(chan func(error), 1)
		r := newRig(t, holding(releases))
		r.start()
		heard := make(waiter, 1)
		r.get(t.Context()).Start(time.Now(), 1, message("x"), heard)
		synctest.Wait()

		err := (<-heard).err
		if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrLost) || len(releases) > 0 {
			t.Errorf("%v, and %d requests ran", err, len(releases))
		}
	})
}

// Calls reuse each other's memory, and with it their timers.
func TestReusedTimerDoesNotStopLaterCall(t *testing.T) {
	bubble(t, func(t *testing.T) {
		releases := make(chan func(error), 1)
		r := newRig(t, holding(releases))
		r.start()

		conn := r.get(t.Context())
		heard := make(waiter, 1)
		for i := range 10 {
			var deadline time.Time
			if i%2 == 0 {
				deadline = time.Now().Add(time.Second)
			}

			conn.Start(deadline, 1, message("x"), heard)
			time.Sleep(time.Duration(i%2) * 2 * time.Second)
			(<-releases)(nil)
			if err := (<-heard).err; err != nil {
				t.Fatalf("call %d: %v", i, err)
			}
		}
	})
}
