package feed

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"starling/coordinator"
	"starling/ring"
	"starling/store"
	"starling/store/object"
	"starling/store/version"
)

// wantJournalRead reads a journal that names the given keys, and fails unless the stream reaches
// its end. get performs a read, and returns the size of the key's value. Every read finds a new
// version.
func wantJournalRead(t *testing.T, keys []string, get func(ctx context.Context, key string) (size int, err error)) {
	var seq atomic.Uint64
	st := newStream(&Service{opts: Options{
		Now: time.Now,
		Get: func(ctx context.Context, _, key string, _ ring.NodeID) (coordinator.GetResult, error) {
			size, err := get(ctx, key)
			dot := version.Dot{Seq: seq.Add(1)}
			return coordinator.GetResult{
				Object: object.Object{
					Vector:   version.Vector{dot},
					Siblings: []object.Sibling{{Dot: dot, Value: make([]byte, size)}},
				},
			}, err
		},
	}}, Request{})
	defer st.cancel()

	src := &source{queue: queue{id: ring.NodeID{1}}}
	for _, key := range keys {
		src.entries = append(src.entries, store.JournalEntry{Key: key})
	}

	st.sources = []*source{src}
	st.window = maxWindow
	for batches := 0; len(src.entries) > 0; batches++ {
		if batches == 3*len(keys) {
			t.Fatalf("after %d batches, the stream has passed %d of %d entries",
				batches, len(keys)-len(src.entries), len(keys))
		}

		plan := st.planReads()
		changes := st.readKeys(t.Context(), plan)
		size := 0
		for _, c := range changes {
			size += c.Result.Object.Size()
		}

		if size > maxBatchBytes && len(changes) > 1 {
			t.Errorf("a batch has %d changes and %d bytes", len(changes), size)
		}

		n, _ := plan.countRead(&src.queue)
		src.entries = src.entries[n:]
	}
}

// The small key is always read first, and has always changed again, so the large one never fits
// beside it.
func TestBusyKeyDoesNotStarveALargeValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wantJournalRead(t, []string{"large", "busy"}, func(_ context.Context, key string) (int, error) {
			if key == "busy" {
				return 1, nil
			}
			time.Sleep(time.Millisecond)
			return maxBatchBytes, nil
		})
	})
}

// Concurrent reads share a slow link. One read takes two seconds, so several together all time out.
func TestStreamReadsFewerKeysAfterATimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var active atomic.Int64
		wantJournalRead(t, strings.Split("abcdefgh", ""), func(ctx context.Context, _ string) (int, error) {
			active.Add(1)
			defer active.Add(-1)
			time.Sleep(time.Millisecond) // Let the other reads of the batch start.
			select {
			case <-time.After(time.Duration(active.Load()) * 2 * time.Second):
				return maxBatchBytes, nil
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		})
	})
}

// While two of three members leave, the remaining owner acknowledges writes alone. The journals of
// the leaving members then say nothing about these writes.
func TestCheckpointWaitsForTheOnlyOwner(t *testing.T) {
	for _, isRedundant := range []bool{true, false} {
		st := newStream(&Service{}, Request{})
		defer st.cancel()

		st.cursor = &cursor{hasSpare: true}
		for range 3 {
			st.sources = append(st.sources, &source{position: &position{}})
		}

		for _, src := range st.sources[1:] {
			r := &sourceReply{src: src}
			r.sentAt, r.IsRedundant = time.Now(), isRedundant
			st.reachTail(r)
		}

		if st.updateThrough(); st.through.IsZero() == isRedundant {
			t.Errorf("with redundancy %v and an unread journal, the checkpoint is through %v", isRedundant, st.through)
		}
	}
}
