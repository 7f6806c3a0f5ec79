package rpc

import (
	"context"
	"sync"

	"starling/ring"
)

// Gather runs call for all nodes concurrently, and waits for every call. It returns the results of
// the calls that succeeded, and the nodes whose calls failed.
func Gather[T any](
	ctx context.Context, nodes []ring.NodeID, call func(context.Context, ring.NodeID) (T, error),
) (results map[ring.NodeID]T, failed []ring.NodeID) {
	results = map[ring.NodeID]T{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, id := range nodes {
		calls.Go(func() {
			result, err := call(ctx, id)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed = append(failed, id)
				return
			}
			results[id] = result
		})
	}

	calls.Wait()
	return results, failed
}
