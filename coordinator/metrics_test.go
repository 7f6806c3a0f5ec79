package coordinator

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/trace"
	"starling/ring"
)

func TestSpansOfAHedgedGet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSloppyCluster(t, 3)
		at := c.IDs[0]
		c.delay(at, func(ring.NodeID) time.Duration { return time.Second })
		tracer, err := trace.New(trace.Options{})
		if err != nil {
			t.Fatal(err)
		}

		ctx := trace.With(t.Context(), tracer.Begin("get", trace.Parent{}, "t"))
		if _, err := c.nodes[at].Get(ctx, GetRequest{Bucket: "b", Key: "k"}); err != nil {
			t.Fatal(err)
		}

		synctest.Wait()
		kept, _ := tracer.Gather(ctx, "t")
		var got []string
		for _, s := range kept.Spans[1:] {
			got = append(got, fmt.Sprintf("%s %v %v", s.Outcome, s.Duration, s.Attrs))
		}

		if want := []string{"ok 0s []", "ok 1s []", "canceled 950ms [{hedge true}]"}; !slices.Equal(got, want) {
			t.Errorf("reads %q, want %q", got, want)
		}
	})
}
