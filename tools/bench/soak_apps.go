package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"starling/client"
	"starling/tools/load"
)

const (
	sessionBucket, cartBucket, hitBucket, queueBucket = "sessions", "carts", "hits", "queue"

	sessionTTL = 2 * time.Minute
	sessions   = 2000 // that are known at a time
	carts      = 20
	cartItems  = 30 // then there is another cart
	counters   = 10
	jobs       = 20 // that are taken at a time
)

// strict has every read meet every write that was acknowledged before it.
var strict = client.Consistency{Level: client.Quorum, Strict: true}

// application does one thing at a time, of many workers at once.
type application struct {
	name string
	step func(context.Context, *rand.Rand) error
}

func (s *soaker) applications(ctx context.Context) ([]application, error) {
	if _, err := s.client.CreateBucket(ctx, hitBucket, client.BucketProperties{Conflicts: "counter"}); err != nil {
		return nil, err
	}
	return []application{
		{"sessions", (&sessionApp{soaker: s, known: map[string]session{}}).step},
		{"sessions", (&sessionApp{soaker: s, known: map[string]session{}}).step},
		{"carts", (&cartApp{soaker: s, items: map[string][]string{}}).step},
		{"counters", (&counterApp{soaker: s}).step},
		{"queue", (&queueApp{soaker: s, waiting: map[string]bool{}, over: map[string]bool{}}).step},
	}, nil
}

// sessionApp writes sessions that expire, renews some, and reads others. Its puts
// know nothing of contexts.
type sessionApp struct {
	*soaker
	mu    sync.Mutex
	next  int
	known map[string]session // but for those that somebody is at
}

type session struct {
	puts load.Ledger
	till time.Time
}

func (a *sessionApp) step(ctx context.Context, rng *rand.Rand) error {
	a.mu.Lock()
	id, was := "", session{}
	if len(a.known) > rng.IntN(sessions) {
		for id, was = range a.known { // any
			break
		}
		delete(a.known, id)
	}
	if a.next++; id == "" {
		id = fmt.Sprintf("%p/%d", a, a.next)
	}
	a.mu.Unlock()
	now := was
	if was.puts.Acked() > 0 && rng.IntN(2) == 0 {
		v, err := a.client.Get(ctx, sessionBucket, id, &client.GetOptions{Consistency: strict})
		expires := time.Until(was.till) < sessionTTL/4 // it may be gone, by some clock or for the time that this took
		switch {
		case errors.Is(err, client.ErrNotFound) && expires:
			return nil
		case errors.Is(err, client.ErrNotFound):
			a.isWrong("session %s is not there", id)
			return nil
		case err != nil:
			return err
		}
		number, _ := strconv.Atoi(strings.TrimRight(string(v.Data), ".")) // a damaged value gives 0, which Check rejects
		if err := was.puts.Check([]int{number}); err != nil {
			a.isWrong("session %s is %.20s: it %v", id, v.Data, err)
		}
	} else {
		number := now.puts.Begin()
		now.till = time.Now().Add(sessionTTL)
		value := strconv.Itoa(number) + strings.Repeat(".", 200)
		if _, err := a.client.Put(ctx, sessionBucket, id, []byte(value), &client.PutOptions{Consistency: strict, TTL: sessionTTL}); err != nil {
			return err // and nobody knows what it is now
		}
		now.puts.Ack(number, "")
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.known[id] = now
	return nil
}

// cartApp adds items to carts that all workers share: each has seen what it adds to,
// and siblings are united.
type cartApp struct {
	*soaker
	mu    sync.Mutex
	next  int
	carts [carts]int          // which one of its kind it is
	items map[string][]string // that are in a cart for certain
}

func (a *cartApp) step(ctx context.Context, rng *rand.Rand) error {
	kind := rng.IntN(carts)
	name := func(n int) string { return fmt.Sprintf("%d/%d", kind, n) }
	a.mu.Lock()
	a.next++
	old, item := "", strconv.Itoa(a.next)
	if n := a.carts[kind]; len(a.items[name(n)]) >= cartItems {
		a.carts[kind]++
		old = name(n - 1) // nobody is at that one any more
		delete(a.items, old)
	}
	key := name(a.carts[kind])
	certain := slices.Clone(a.items[key])
	a.mu.Unlock()
	if old != "" {
		if _, err := a.client.Delete(ctx, cartBucket, old, nil); err != nil {
			return err
		}
	}
	_, err := a.client.Update(ctx, cartBucket, key, func(cart *client.Value) ([]byte, error) {
		var has []string
		if cart != nil {
			has = strings.Fields(string(cart.Data))
		}
		for _, c := range certain {
			if !slices.Contains(has, c) {
				a.isWrong("item %s is not in cart %s, which has %v", c, key, has)
			}
		}
		return []byte(strings.Join(append(has, item), " ")), nil
	})
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.items[key] = append(a.items[key], item)
	return nil
}

// union resolves siblings: the items of all.
func union(siblings []client.Sibling) (client.Sibling, error) {
	items := map[string]bool{}
	for _, s := range siblings {
		for _, item := range strings.Fields(string(s.Data)) {
			items[item] = true
		}
	}
	one := siblings[0]
	one.Data = []byte(strings.Join(slices.Sorted(maps.Keys(items)), " "))
	return one, nil
}

// counterApp counts, and looks now and then whether all is counted.
type counterApp struct {
	*soaker
	mu    sync.Mutex
	least [counters]int64
	most  [counters]int64
}

func (a *counterApp) step(ctx context.Context, rng *rand.Rand) error {
	i := rng.IntN(counters)
	key := strconv.Itoa(i)
	if rng.IntN(10) == 0 {
		a.mu.Lock()
		least := a.least[i]
		a.mu.Unlock()
		v, err := a.client.Get(ctx, hitBucket, key, &client.GetOptions{Consistency: strict})
		if errors.Is(err, client.ErrNotFound) && least == 0 {
			return nil
		}
		if err != nil {
			return err
		}
		n, err := strconv.ParseInt(string(v.Data), 10, 64)
		a.mu.Lock()
		most := a.most[i]
		a.mu.Unlock()
		if err != nil || n < least || n > most {
			a.isWrong("counter %s is %q, want %d to %d", key, v.Data, least, most)
		}
		return nil
	}
	a.mu.Lock()
	a.most[i]++
	a.mu.Unlock()
	_, err := a.client.Add(ctx, hitBucket, key, 1, &client.AddOptions{Consistency: strict})
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case err == nil:
		a.least[i]++
	case !client.MaybeApplied(err):
		a.most[i]--
	}
	return err
}

// queueApp puts jobs into a queue, and takes the first ones out of it.
type queueApp struct {
	*soaker
	mu      sync.Mutex
	next    int
	waiting map[string]bool // jobs that were put and not taken
	over    map[string]bool // of the last ones that were taken
}

func (a *queueApp) step(ctx context.Context, rng *rand.Rand) error {
	if rng.IntN(jobs/2) == 0 {
		return a.take(ctx)
	}
	a.mu.Lock()
	a.next++
	job := fmt.Sprintf("%012d", a.next)
	a.mu.Unlock()
	_, err := a.client.Put(ctx, queueBucket, job, []byte("do "+job), &client.PutOptions{Consistency: strict})
	if err == nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.waiting[job] = true
	}
	return err
}

func (a *queueApp) take(ctx context.Context) error {
	a.mu.Lock()
	over := maps.Clone(a.over)
	a.mu.Unlock()
	for key, err := range a.client.Keys(ctx, queueBucket, &client.KeysOptions{Limit: jobs}) {
		if err != nil {
			return err
		}
		if over[key.Name] {
			a.isWrong("job %s is back", key.Name)
		}
		if _, err := a.client.Delete(ctx, queueBucket, key.Name, &client.DeleteOptions{Consistency: strict}); err != nil {
			return err
		}
		a.mu.Lock()
		delete(a.waiting, key.Name)
		if len(a.over) >= 100*jobs {
			clear(a.over)
		}
		a.over[key.Name] = true
		a.mu.Unlock()
	}
	return nil
}
