package main

import (
	"context"
	"sync"

	"starling/client"
)

// eachMember calls do for each of some members, several at once.
func eachMember(members []client.Member, do func(i int, m client.Member)) {
	free := make(chan struct{}, askAtOnce)
	var under sync.WaitGroup
	for i, m := range members {
		free <- struct{}{}
		under.Go(func() {
			defer func() { <-free }()
			do(i, m)
		})
	}
	under.Wait()
}

// members asks for those that have not left for good. They are alive if status says so: the
// failure detector takes some seconds longer.
func (a *app) members(ctx context.Context) ([]client.Member, error) {
	s, err := ask(ctx, a, askStatus)
	if err != nil {
		return nil, err
	}
	members := remaining(s.cluster.Members)
	for i := range members {
		members[i].Alive = s.Members[i].Alive
	}
	return members, nil
}

// remaining are the members that have not left for good, by name.
func remaining(members []client.Member) (list []client.Member) {
	for _, m := range byName(members) {
		if m.State != stateRemoved {
			list = append(list, m)
		}
	}
	return list
}
