package store

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestLargeWritesAreDelayedAsLevelZeroDeepens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem())
		o.MaxSublevels = 18
		s := openFor(t, o)
		const size = 64 << 10
		for i, tt := range []struct {
			sublevels, size int
			want            time.Duration
		}{
			{5, size, 0},
			{6, size, time.Second / 1024},
			{18, size, time.Second / 16},
			{18, 1 << 10, 0},
			{99, 4 << 20, maxWriteDelay},
		} {
			time.Sleep(sublevelSampleInterval)
			s.engine.delay.sublevels = func() int { return tt.sublevels }
			began := time.Now()
			w, err := s.Merge(testRef(0, key(i)), foreign(1, 1, string(make([]byte, tt.size))))
			if err != nil || time.Since(began) != 0 {
				t.Fatalf("the write itself took %v and returned %v", time.Since(began), err)
			}

			notified := make(chan time.Duration, 1)
			w.OnDurable(func(error) { notified <- time.Since(began) })
			if err := w.Wait(); err != nil {
				t.Fatal(err)
			}

			for _, got := range []time.Duration{time.Since(began), <-notified} {
				if got < tt.want || got > tt.want+tt.want/100 {
					t.Errorf("%d bytes at %d sublevels were acknowledged after %v, want %v",
						tt.size, tt.sublevels, got, tt.want)
				}
			}
		}
	})
}
