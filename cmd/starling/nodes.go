package main

import (
	"context"
	"sync"

	"starling/client"
)

// forEachMember calls fn for every member, with up to maxConcurrentCalls calls running
// concurrently, and waits for them to return.
func forEachMember(members []client.Member, fn func(i int, m client.Member)) {
	slots := make(chan struct{}, maxConcurrentCalls)
	var wg sync.WaitGroup
	for i, m := range members {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			fn(i, m)
		})
	}
	wg.Wait()
}

// fetchMembers returns the members that have not been removed. Their Alive field comes from the
// health report, which detects a failure several seconds before the failure detector does.
func (a *app) fetchMembers(ctx context.Context) ([]client.Member, error) {
	s, err := callNode(ctx, a, fetchStatus)
	if err != nil {
		return nil, err
	}

	members := currentMembers(s.cluster.Members)
	for i := range members {
		members[i].Alive = s.Members[i].Alive
	}
	return members, nil
}

// currentMembers returns the members that have not been removed, sorted by name.
func currentMembers(members []client.Member) (list []client.Member) {
	for _, m := range sortedByName(members) {
		if m.State != stateRemoved {
			list = append(list, m)
		}
	}
	return list
}
