package admit

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

var (
	noisy = Tenant{User: "alice", Bucket: "noisy"}
	quiet = Tenant{User: "alice", Bucket: "quiet"}
	bob   = Tenant{User: "bob", Bucket: "quiet"}
)

func wantIdle(t *testing.T, c *Controller) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, l := range []*ledger{&c.requests, &c.buffers, &c.Waits.places, &c.Feeds.places} {
		if l.root.used != (usage{}) || len(l.accounts) > 0 {
			t.Errorf("%d accounts still use %v", len(l.accounts), l.root.used)
		}
	}
	if len(c.serialRequests) > 0 {
		t.Errorf("the keys %v still have requests", c.serialRequests)
	}
	if c.held != 0 || len(c.leased) > 0 {
		t.Errorf("%d bytes are still held, and %d leases remain", c.held, len(c.leased))
	}
}

// A model is a cluster that serves requests in the order of their admission. It runs in virtual
// time, and measures the last two of four seconds.
type model struct {
	c *Controller
	// unit is the service time for one unit of cost. delay returns an additional latency.
	unit  time.Duration
	delay func() time.Duration

	from, until time.Time
	clients     sync.WaitGroup

	mu        sync.Mutex
	busyUntil time.Time
}

// An outcome describes the requests of an application during the measurement.
type outcome struct {
	share     float64 // of the cluster's capacity
	latencies []time.Duration
	rejected  int
}

func inModel(t *testing.T, test func(*testing.T, *model)) {
	synctest.Test(t, func(t *testing.T) {
		m := &model{c: New(Options{}), unit: 200 * time.Microsecond, delay: func() time.Duration { return 0 }}
		m.from, m.until = time.Now().Add(2*time.Second), time.Now().Add(4*time.Second)

		test(t, m)
		wantIdle(t, m.c)
	})
}

func (m *model) send(tenant Tenant, w Work, o *outcome) { m.serve(new(m.c.Ticket(tenant)), w, o) }

func (m *model) serve(ticket *Ticket, w Work, o *outcome) {
	began := time.Now()
	defer ticket.Release()

	err := ticket.Wait(context.Background(), w, timeout)
	service := time.Duration(ticket.need[load]) * m.unit

	m.mu.Lock()
	m.busyUntil = time.Now().Add(max(time.Until(m.busyUntil), 0) + service)
	end := m.busyUntil.Add(m.delay())
	if err != nil {
		o.rejected++
	} else if end.After(m.from) && end.Before(m.until) {
		o.share += float64(service) / float64(m.until.Sub(m.from))
		o.latencies = append(o.latencies, end.Sub(began))
	}
	m.mu.Unlock()

	time.Sleep(max(time.Until(end), time.Microsecond))
}

// flood sends requests without a pause over the given number of connections for each tenant.
func (m *model) flood(connections int, w Work, tenants ...Tenant) *outcome {
	o := new(outcome)
	for _, tenant := range slices.Repeat(tenants, connections) {
		m.clients.Go(func() {
			for time.Now().Before(m.until) {
				m.send(tenant, w, o)
			}
		})
	}
	return o
}

// trickle sends a write at each interval of the measurement, and waits for all clients.
func (m *model) trickle(tenant Tenant, interval time.Duration) *outcome {
	o := new(outcome)
	for time.Sleep(time.Until(m.from)); time.Now().Before(m.until); time.Sleep(interval) {
		m.clients.Go(func() { m.send(tenant, Work{Kind: Write}, o) })
	}

	m.clients.Wait()
	return o
}

func TestFloodDoesNotDelayAQuietTenant(t *testing.T) {
	floods := map[string]Work{"puts": {Kind: Write}, "listings": {Kind: Listing}, "large rows": write(mib / 2)}
	others := map[string]Tenant{"bucket": quiet, "user": {User: "bob", Bucket: noisy.Bucket}}

	for name, work := range floods {
		for difference, other := range others {
			t.Run(name+" beside another "+difference, func(t *testing.T) {
				inModel(t, func(t *testing.T, m *model) {
					heavy := m.flood(400, work, noisy)
					light := m.trickle(other, 10*time.Millisecond)

					if worst := slices.Max(light.latencies); light.rejected > 0 || worst > 80*time.Millisecond {
						t.Errorf("%d quiet requests were rejected, and the slowest took %v", light.rejected, worst)
					}
					if heavy.share < 0.9 {
						t.Errorf("the flood got only %.2f of the capacity", heavy.share)
					}
				})
			})
		}
	}
}

func TestCapacityIsSharedByCost(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		gets := m.flood(200, Work{}, quiet)
		batches := m.flood(200, Work{Kind: Write, Keys: 10}, noisy)
		m.clients.Wait()

		if min(gets.share, batches.share) < 0.35 {
			t.Errorf("gets have %.2f of the capacity and batches %.2f, want about half each", gets.share, batches.share)
		}
	})
}

func TestMoreBucketsDoNotEnlargeAUsersShare(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		var buckets []Tenant
		for i := range 100 {
			buckets = append(buckets, Tenant{User: "bob", Bucket: fmt.Sprint(i)})
		}

		many, one := m.flood(3, Work{Kind: Write}, buckets...), m.flood(100, Work{Kind: Write}, quiet)
		m.clients.Wait()

		if min(many.share, one.share) < 0.45 || many.rejected > 0 {
			t.Errorf("the shares are %.2f and %.2f, with %d rejections", many.share, one.share, many.rejected)
		}
	})
}

// Exports fetch page after page, and only a few pages fit at a time.
func TestLongListingsTakeTurns(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		page := Work{Kind: Listing, Keys: 1000}
		var exports, newcomer outcome

		for range 16 {
			m.clients.Go(func() {
				ticket := m.c.Ticket(noisy)
				for time.Now().Before(m.until) {
					m.serve(&ticket, page, &exports)
				}
			})
		}

		time.Sleep(time.Second)
		m.send(noisy, page, &newcomer)
		m.clients.Wait()

		if exports.rejected > 0 || newcomer.rejected > 0 {
			t.Errorf("%d exports and %d new listings were rejected", exports.rejected, newcomer.rejected)
		}
	})
}

func TestTenantIsChargedForItsDeadRows(t *testing.T) {
	c := New(Options{})
	readRange := func(tenant Tenant, deadRows int) (cost int64) {
		ticket := c.Ticket(tenant)
		defer ticket.Release()

		if err := ticket.Wait(t.Context(), Work{Kind: RangeRead}, timeout); err != nil {
			t.Fatal(err)
		}
		ticket.EndScan(deadRows)
		return ticket.need[load]
	}

	heavy, light := Tenant{"ann", "inbox"}, Tenant{"bob", "inbox"}
	for range 20 {
		readRange(heavy, 100*deadRowsPerUnit)
	}
	if h, l := readRange(heavy, 0), readRange(light, 0); h < 90 || l != rangeReadCost {
		t.Errorf("the costs are %d behind dead rows and %d for another user, want about 100 and %d",
			h, l, rangeReadCost)
	}

	for range 200 {
		readRange(heavy, 0)
	}
	if cost := readRange(heavy, 0); cost != rangeReadCost {
		t.Errorf("the cost is still %d after the rows have been purged", cost)
	}
}

func TestNextPageIsServedWhileNewListingsAreRejected(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		page, ticket := Work{Kind: Listing}, m.c.Ticket(noisy)
		var export, flood outcome
		m.serve(&ticket, page, &export)

		for i := range 700 {
			m.clients.Go(func() { m.send(noisy, page, &flood) })
			if i == 500 {
				m.clients.Go(func() { m.serve(&ticket, page, &export) })
			}
			time.Sleep(time.Millisecond)
		}
		m.clients.Wait()

		if export.rejected > 0 || flood.rejected == 0 {
			t.Errorf("%d pages and %d new listings were rejected", export.rejected, flood.rejected)
		}
	})
}

// The requests for one key wait for each other, while the cluster is idle.
func TestBusyKeyDelaysNoOtherKey(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		turn := make(chan struct{}, 1)
		for range 300 {
			m.clients.Go(func() {
				for time.Now().Before(m.until) {
					ticket := m.c.Ticket(noisy)
					if ticket.Wait(t.Context(), Work{Kind: Write, SerialKey: "hot"}, timeout) == nil {
						turn <- struct{}{}
						time.Sleep(4 * time.Millisecond)
						<-turn
					}

					ticket.Release()
					time.Sleep(time.Millisecond)
				}
			})
		}

		others := m.trickle(noisy, 10*time.Millisecond)
		if worst := slices.Max(others.latencies); others.rejected > 0 || worst > 5*time.Millisecond {
			t.Errorf("%d writes of other keys were rejected, and the slowest took %v", others.rejected, worst)
		}
		if limit := m.c.limiter.limit; limit < restingLoad {
			t.Errorf("the limit has fallen to %d on an idle node", limit)
		}
	})
}

func TestSlowDiskIsNotSaturation(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		const sync = 80 * time.Millisecond
		m.unit, m.delay = time.Microsecond, func() time.Duration { return sync }

		alone := m.flood(500, Work{Kind: Write}, noisy)
		m.clients.Wait()

		if worst := slices.Max(alone.latencies); alone.rejected > 0 || worst > sync*11/10 {
			t.Errorf("%d requests were rejected, and the slowest took %v", alone.rejected, worst)
		}
	})
}

// The disks are slow while a flood starts, and then recover.
func TestBaselineIsMeasuredAgainDuringAFlood(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		recovery := time.Now().Add(600 * time.Millisecond)
		m.from, m.until = m.from.Add(3*time.Second), m.until.Add(3*time.Second)
		m.delay = func() time.Duration { return min(max(time.Until(recovery), 0), 50*time.Millisecond) }

		m.flood(800, Work{Kind: Write}, noisy)
		latencies := m.trickle(quiet, 10*time.Millisecond).latencies[10:] // The first ones end the slack.
		if worst := slices.Max(latencies); worst > 40*time.Millisecond {
			t.Errorf("the slowest quiet request took %v", worst)
		}
	})
}

// Every fifth request waits for a frozen node.
func TestStalledRequestsDoNotDelayOthers(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		sent := 0
		m.delay = func() time.Duration {
			if sent++; sent%5 == 0 {
				return 3 * time.Second
			}
			return 0
		}

		o := m.trickle(quiet, time.Millisecond)
		if worst := slices.Max(o.latencies); len(o.latencies) < 1590 || worst > 5*time.Millisecond {
			t.Errorf("%d of 1,600 requests finished, and the slowest took %v", len(o.latencies), worst)
		}
	})
}

// No request finishes, so the limit cannot adapt.
func TestStalledRequestStopsCountingAsLoad(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		defer mustAdmit(t, m.c, restingLoad*bytesPerUnit).Release()

		var o outcome
		if m.send(Tenant{}, write(mib), &o); o.rejected > 0 {
			t.Error("a request was rejected behind a stalled one")
		}
	})
}

func TestSlowUploadsAreNotLoadUntilTheyEnd(t *testing.T) {
	inModel(t, func(t *testing.T, m *model) {
		tickets := make([]Ticket, 200)
		for i := range tickets {
			tickets[i] = m.c.Ticket(noisy)
			defer tickets[i].Release()

			m.clients.Go(func() {
				if tickets[i].Wait(t.Context(), write(mib), timeout) == nil {
					client := m.c.Client(nil)
					client.Ticket = &tickets[i]
					client.Begin()
					time.Sleep(timeout)
					_ = client.End(mib)
				}
			})
		}
		m.clients.Wait()

		if n := m.c.Stats().Requests; n != 200 {
			t.Errorf("an idle node admitted %d of 200 uploads", n)
		}

		next := m.c.Ticket(noisy)
		defer next.Release()
		if next.Wait(t.Context(), write(mib), minTarget) == nil {
			t.Error("the completed uploads do not count as load")
		}
	})
}

func TestOtherTenantsGetTheReserveOfEachLimit(t *testing.T) {
	for name, tt := range map[string]struct {
		opts         Options
		work         Work
		alone, other int
	}{
		"requests": {Options{Requests: 32}, Work{}, 32, 4},
		"listings": {Options{}, Work{Kind: RangeRead}, maxListings, 4},
		"window":   {Options{Bytes: mib, MinWindowBytes: 1, MaxWait: time.Second}, write(mib / 64), 32, 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := New(tt.opts)
			fill := func(tenant Tenant) (n int) {
				for ; ; n++ {
					ticket := c.Ticket(tenant)
					if ticket.Wait(t.Context(), tt.work, timeout) != nil {
						return n
					}
				}
			}

			if alone, other := fill(noisy), fill(bob); alone != tt.alone || other != tt.other {
				t.Errorf("%s: the tenants got %d and %d, want %d and %d", name, alone, other, tt.alone, tt.other)
			}
			if c.IsLight(noisy, 0) || !c.IsLight(bob, 0) {
				t.Errorf("%s: the wrong tenant counts as light", name)
			}
		})
	}
}

func TestEachUserRunsOneCensus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, admitted := New(Options{}), ""
		for _, user := range "aabbcde" {
			ticket := c.Ticket(Tenant{User: string(user)})
			if ticket.Wait(t.Context(), Work{Kind: Census}, timeout) == nil {
				admitted += string(user)
			}
		}

		if admitted != "abcd" {
			t.Errorf("the users %q were admitted", admitted)
		}
	})
}

func TestBuffersAreLimitedAndShared(t *testing.T) {
	c := New(Options{Bytes: 8 * mib})
	heavy, light := c.Buffers(noisy), c.Buffers(bob)

	if !heavy.Reserve(8*mib) || heavy.Reserve(1) || heavy.Overdraw(1) {
		t.Error("a tenant that is alone must get exactly the limit")
	}
	if light.ReserveSpare(1) || !light.Reserve(mib) || light.Reserve(1) {
		t.Error("another tenant must get exactly the reserve")
	}

	light.Release(mib)
	heavy.Release(mib)
	if heavy.Reserve(2*mib) || !heavy.Overdraw(9*mib) || !light.Reserve(smallBytes) {
		t.Error("one response may exceed the limit, but must not block the small values of others")
	}

	light.Release(smallBytes)
	heavy.Release(16 * mib)
	wantIdle(t, c)
}

func TestFullPoolIsSharedAmongUsersAndBuckets(t *testing.T) {
	c := New(Options{Feeds: 12})
	defer wantIdle(t, c)

	bob := Tenant{User: "bob", Bucket: noisy.Bucket}
	places, evictions := make(map[Tenant]int), 0

	for _, tenant := range []Tenant{noisy, bob, quiet, noisy, bob, quiet} {
		for range 20 {
			if leave, ok := c.Feeds.Enter(tenant, func() { places[tenant]--; evictions++ }); ok {
				places[tenant]++
				defer leave()
			}
		}
	}

	if places[bob] != 6 || places[noisy] != 3 || places[quiet] != 3 || evictions != 9 {
		t.Errorf("the places are %v after %d evictions", places, evictions)
	}
}

func TestRandomRequestsKeepTheLimitsAndLeakNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(Options{Requests: 16, Queued: 16, Bytes: mib, MinWindowBytes: 1, MaxWait: time.Second})

		var clients sync.WaitGroup
		for i := range uint64(60) {
			clients.Go(func() {
				rng := rand.New(rand.NewPCG(i, 0))
				ticket := c.Ticket(Tenant{User: fmt.Sprint(i % 3), Bucket: fmt.Sprint(i % 4)})
				defer ticket.Release()

				for range 50 {
					w := Work{Kind: Kind(rng.IntN(int(numKinds))), Keys: rng.IntN(20), Bytes: 1 << rng.IntN(20)}
					_ = ticket.Wait(t.Context(), w, time.Duration(rng.IntN(200))*time.Millisecond)
					if n := c.Stats().Requests; n > 18 {
						t.Errorf("%d requests are in progress", n)
					}

					time.Sleep(time.Duration(rng.IntN(150)) * time.Millisecond)
					if rng.IntN(3) > 0 {
						ticket.Release()
					}
				}
			})
		}

		clients.Wait()
		wantIdle(t, c)
	})
}

func BenchmarkUncontendedRequest(b *testing.B) {
	c := New(Options{})
	ticket := c.Ticket(quiet)

	for b.Loop() {
		_ = ticket.Wait(b.Context(), Work{}, timeout)
		ticket.Release()
	}
}
