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
	sessions   = 2000 // number of sessions tracked at a time
	carts      = 20
	cartItems  = 30 // a full cart is replaced by a new one
	counters   = 10
	jobs       = 20 // number of jobs dequeued at a time
)

// strict guarantees that a read sees every write that was acknowledged before it.
var strict = client.Consistency{Level: client.Quorum, Strict: true}

// application is a simulated workload. Its step function performs one operation, and is called by
// many workers concurrently.
type application struct {
	name string
	step func(context.Context, *rand.Rand) error
}

func (s *soakBench) applications(ctx context.Context) ([]application, error) {
	if _, err := s.client.CreateBucket(ctx, hitBucket, client.BucketProperties{Conflicts: "counter"}); err != nil {
		return nil, err
	}

	return []application{
		{"sessions", (&sessionApp{soakBench: s, known: map[string]session{}}).step},
		{"sessions", (&sessionApp{soakBench: s, known: map[string]session{}}).step},
		{"carts", (&cartApp{soakBench: s, items: map[string][]string{}}).step},
		{"counters", (&counterApp{soakBench: s}).step},
		{"queue", (&queueApp{soakBench: s, pending: map[string]bool{}, dequeued: map[string]bool{}}).step},
	}, nil
}

// sessionApp creates, renews and reads expiring sessions. It uses blind writes.
type sessionApp struct {
	*soakBench
	mu    sync.Mutex
	next  int
	known map[string]session // excludes sessions that a worker is using
}

type session struct {
	puts    load.Ledger
	expires time.Time
}

func (a *sessionApp) step(ctx context.Context, rng *rand.Rand) error {
	a.mu.Lock()
	id := ""
	previous := session{}
	if len(a.known) > rng.IntN(sessions) {
		for id, previous = range a.known { // pick an arbitrary session
			break
		}
		delete(a.known, id)
	}

	a.next++
	if id == "" {
		id = fmt.Sprintf("%p/%d", a, a.next)
	}
	a.mu.Unlock()

	updated := previous
	if previous.puts.Acked() > 0 && rng.IntN(2) == 0 {
		v, err := a.client.Get(ctx, sessionBucket, id, &client.GetOptions{Consistency: strict})
		expires := time.Until(previous.expires) < sessionTTL/4 // clock skew or a slow request may have let it expire
		switch {
		case errors.Is(err, client.ErrNotFound) && expires:
			return nil
		case errors.Is(err, client.ErrNotFound):
			a.recordViolation("session %s is missing", id)
			return nil
		case err != nil:
			return err
		}

		// A damaged value gives 0, which Check rejects.
		number, _ := strconv.Atoi(strings.TrimRight(string(v.Data), "."))
		if err := previous.puts.Check([]int{number}); err != nil {
			a.recordViolation("session %s is %.20s: it %v", id, v.Data, err)
		}
	} else {
		number := updated.puts.Begin()
		updated.expires = time.Now().Add(sessionTTL)
		value := strconv.Itoa(number) + strings.Repeat(".", 200)
		_, err := a.client.Put(ctx, sessionBucket, id, []byte(value), &client.PutOptions{
			Consistency: strict,
			TTL:         sessionTTL,
		})
		if err != nil {
			return err // the outcome is unknown, so stop tracking the session
		}
		updated.puts.Ack(number, "")
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	a.known[id] = updated
	return nil
}

// cartApp adds items to carts that all workers share. Each update reads the cart first, and
// siblings are merged by union.
type cartApp struct {
	*soakBench
	mu    sync.Mutex
	next  int
	carts [carts]int          // current cart number for each slot
	items map[string][]string // acknowledged items of each cart
}

func (a *cartApp) step(ctx context.Context, rng *rand.Rand) error {
	kind := rng.IntN(carts)
	name := func(n int) string { return fmt.Sprintf("%d/%d", kind, n) }

	a.mu.Lock()
	a.next++
	old := ""
	item := strconv.Itoa(a.next)

	if n := a.carts[kind]; len(a.items[name(n)]) >= cartItems {
		a.carts[kind]++
		old = name(n - 1) // no worker uses that cart any more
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
				a.recordViolation("item %s is not in cart %s, which has %v", c, key, has)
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

// union resolves siblings to the union of their items.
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

// counterApp increments counters, and occasionally checks that a counter is within its expected
// bounds.
type counterApp struct {
	*soakBench
	mu         sync.Mutex
	lowerBound [counters]int64
	upperBound [counters]int64
}

func (a *counterApp) step(ctx context.Context, rng *rand.Rand) error {
	i := rng.IntN(counters)
	key := strconv.Itoa(i)
	if rng.IntN(10) == 0 {
		a.mu.Lock()
		lower := a.lowerBound[i]
		a.mu.Unlock()

		v, err := a.client.Get(ctx, hitBucket, key, &client.GetOptions{Consistency: strict})
		if errors.Is(err, client.ErrNotFound) && lower == 0 {
			return nil
		}
		if err != nil {
			return err
		}

		n, err := strconv.ParseInt(string(v.Data), 10, 64)
		a.mu.Lock()
		upper := a.upperBound[i]
		a.mu.Unlock()

		if err != nil || n < lower || n > upper {
			a.recordViolation("counter %s is %q, want %d to %d", key, v.Data, lower, upper)
		}
		return nil
	}

	a.mu.Lock()
	a.upperBound[i]++
	a.mu.Unlock()

	_, err := a.client.Add(ctx, hitBucket, key, 1, &client.AddOptions{Consistency: strict})
	a.mu.Lock()
	defer a.mu.Unlock()

	switch {
	case err == nil:
		a.lowerBound[i]++
	case !client.MaybeApplied(err):
		a.upperBound[i]--
	}

	return err
}

// queueApp enqueues jobs and dequeues the oldest ones.
type queueApp struct {
	*soakBench
	mu       sync.Mutex
	next     int
	pending  map[string]bool // jobs that were enqueued and not yet dequeued
	dequeued map[string]bool // recently dequeued jobs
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
		a.pending[job] = true
	}
	return err
}

func (a *queueApp) take(ctx context.Context) error {
	a.mu.Lock()
	over := maps.Clone(a.dequeued)
	a.mu.Unlock()

	for key, err := range a.client.Keys(ctx, queueBucket, &client.KeysOptions{Limit: jobs}) {
		if err != nil {
			return err
		}
		if over[key.Name] {
			a.recordViolation("job %s reappeared after it was deleted", key.Name)
		}
		opts := &client.DeleteOptions{Consistency: strict}
		if _, err := a.client.Delete(ctx, queueBucket, key.Name, opts); err != nil {
			return err
		}

		a.mu.Lock()
		delete(a.pending, key.Name)
		if len(a.dequeued) >= 100*jobs {
			clear(a.dequeued)
		}

		a.dequeued[key.Name] = true
		a.mu.Unlock()
	}

	return nil
}
