package link

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"starling/coordinator/admit"
)

type interruptFunc func()

func (f interruptFunc) Interrupt(<-chan struct{}) { f() }

// Source: docs/design/admission.md, "Slow and idle clients".
func TestStalledSiteDoesNotStopAnotherLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		admission := admit.New(admit.Options{})
		limit := newSharedLimit(2, admission)

		var stalled sync.WaitGroup
		defer stalled.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), 3*stallTime)
		defer cancel()

		for range 2 * maxWaiting {
			stalled.Go(func() {
				ctx, cancel := context.WithCancel(ctx)
				defer cancel()

				client := admission.Client(interruptFunc(cancel))
				client.Tenant = Request{Bucket: "stalled"}.Tenant()
				if release, err := limit.acquire(ctx, client.Tenant, 1); err == nil {
					client.Begin()
					<-ctx.Done()
					_ = client.End(0)
					release()
				}
			})
		}
		synctest.Wait()

		if _, err := limit.acquire(ctx, Request{Bucket: "prompt"}.Tenant(), 1); err != nil {
			t.Errorf("the request of another link failed: %v", err)
		}
	})
}
