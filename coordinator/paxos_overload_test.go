package coordinator

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"starling/ring"
	"starling/store/datatype"
	"starling/store/datatype/register"
	"starling/store/object"
)

// A queue that is longer than the timeout passes each change to the proposer just before its
// deadline. If the proposer accepted such changes, most calls would end with an unknown outcome.
func TestOverloadedKeyLeavesNoOutcomeUnknown(t *testing.T) {
	withRegisters(t, func(t *testing.T, c *cluster, owners []ring.NodeID) {
		const round, timeout = 10 * time.Millisecond, 205 * time.Millisecond
		c.mustPut(owners[0], registerIncrement())
		c.Net.SetDelay(round)

		reply := make([]byte, maxGroupBytes) // Like a slow script, each program needs its own round.
		c.nodes[owners[0]].opts.NewInterpreter = func(context.Context) (register.Interpreter, func()) {
			return func(_ []byte, d *register.Draft) ([]byte, bool) {
				_, err := d.Apply(register.Change{Value: object.Sibling{Value: []byte("v")}})
				return reply, err == nil
			}, func() {}
		}

		req := registerIncrement()
		req.Op = &datatype.Program{Code: []byte("program")}

		errs := make([]error, 200)
		var clients sync.WaitGroup
		for i := range errs {
			clients.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				_, errs[i] = c.nodes[owners[0]].Put(ctx, req)
			})
			time.Sleep(round / 3)
		}
		clients.Wait()

		numUnknown := 0
		for _, err := range errs {
			if q, ok := errors.AsType[*QuorumError](err); ok && q.MaybeApplied {
				numUnknown++
			}
		}
		if numUnknown > 0 {
			t.Errorf("%d of %d calls have an unknown outcome without a fault", numUnknown, len(errs))
		}
	})
}
