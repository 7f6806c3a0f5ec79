package replica

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/ring"
	"starling/store/object"
	"starling/store/storetest"
)

func TestHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(nodeID(0), storetest.Open(t).Store)
		r.SetView(resting(ringOf(t, 3)))
		ref := object.Ref{Partition: uint32(ring.Partition("b", "k", partitions)), Bucket: "b", Key: "k"}

		var written atomic.Int64
		write := func(takes time.Duration) {
			go func() {
				_ = r.WithPlacement(ref, r.PlacementHash(ref.Partition), func() error {
					time.Sleep(takes)
					written.Add(1)
					return nil
				})
			}()
			synctest.Wait()
		}
		hold := func(limit time.Duration) func() bool {
			release, err := r.Hold(t.Context(), limit)
			if err != nil {
				t.Fatal(err)
			}
			return release
		}
		want := func(n int64, when string) {
			t.Helper()
			if synctest.Wait(); written.Load() != n {
				t.Errorf("%s, %d writes have ended, want %d", when, written.Load(), n)
			}
		}

		write(time.Second)
		releaseFirst, releaseSecond := hold(time.Minute), hold(time.Hour)
		want(1, "when a hold begins")

		write(0)
		if time.Sleep(2 * time.Minute); releaseFirst() {
			t.Error("a hold counts as held after its limit")
		}
		want(1, "while one of two holds remains")

		if !releaseSecond() || releaseSecond() {
			t.Error("a hold must be released exactly once")
		}
		want(2, "after the release")

		write(time.Minute)
		if _, err := r.Hold(t.Context(), time.Second); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a hold behind a slow write returns %v", err)
		}
		write(0)
		want(3, "after a hold has failed")
		time.Sleep(time.Minute)
	})
}
