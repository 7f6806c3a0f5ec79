package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	mathrand "math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/tools/lab"
	"starling/tools/lab/harness"
	"starling/tools/load"
)

// The goals of the scenario "links", at linkRate puts a second of linkValueBytes each.
const (
	linkRate, linkValueBytes = 200, 1024
	goalLinkLatency          = 20 * time.Millisecond
	goalLinkLag              = time.Second
	// goalLinkBytes limits the traffic between the sites, relative to the bytes of the values.
	goalLinkBytes = 1.6
	// goalIdleLinkBytes limits the traffic of one idle link, in bytes per second.
	goalIdleLinkBytes = 1000
)

const (
	// linkedBucket is the bucket that "cluster.sh sites" links.
	linkedBucket     = "demo"
	linkBytesMetric  = "starling_link_bytes_total"
	linkedCartBucket = "carts"
	linkedCarts      = 50
)

// linkBench measures the link between two sites.
type linkBench struct{ harness.SitePair }

// links measures two linked sites of three nodes: under load, idle, and while the link is cut.
func links(b *harness.Bench, f *flag.FlagSet) func(context.Context) error {
	roundTrip := harness.DurationVar(f, new(time.Duration), "round-trip",
		80*time.Millisecond, "round-trip time between the sites")
	length := harness.DurationVar(f, new(time.Duration), "length", 30*time.Second, "length of the load, and of the cut")
	return func(ctx context.Context) error {
		lab.Logf("starting two sites that are %v apart", *roundTrip)
		out, err := b.Call(ctx, []string{harness.Durability("sync")}, "sites", fmt.Sprint(roundTrip.Milliseconds()))
		if err != nil {
			return err
		}

		p := &linkBench{harness.SitePair{Bench: b}}
		defer p.Close()

		for i, line := range strings.Fields(out) {
			endpoints := strings.Split(line, ",")
			// A single attempt makes every failure visible.
			if p.Sites[i], err = client.New(client.Options{Endpoints: endpoints, Attempts: 1}); err != nil {
				return err
			}
			b.Endpoints = append(b.Endpoints, endpoints...)
		}

		if err := p.AwaitState(ctx, admin.LinkFollowing); err != nil {
			return err
		}
		if err := p.measureLoad(ctx, *length); err != nil {
			return err
		}

		idle, err := b.MeasureSpan(ctx, b.Shorten(15*time.Second))
		if err != nil {
			return err
		}

		rate := idle.Increase(linkBytesMetric) / idle.Took.Seconds()
		b.CheckSpeedGoal(rate <= goalIdleLinkBytes, "traffic after the writes have stopped",
			fmt.Sprintf("at most %d B/s", goalIdleLinkBytes),
			"%.0f B/s", rate)

		return p.measureCut(ctx, *length)
	}
}

// timedWrite holds the times of one key. readable is when the other site's feed delivered it.
type timedWrite struct {
	acknowledged, readable time.Time
	put, get               time.Duration
}

// measureLoad puts new keys with random values at both sites, and reads each key back at its site.
func (p *linkBench) measureLoad(ctx context.Context, length time.Duration) error {
	lab.Logf("writing %d keys a second for %v", linkRate, length)
	var mu sync.Mutex
	writes := make([]timedWrite, int(linkRate*length.Seconds()))
	remaining := len(writes)
	allReadable := make(chan struct{})

	for site, c := range p.Sites {
		stop, err := followFromNow(ctx, c, linkedBucket, func(e client.FeedEvent) {
			mu.Lock()
			defer mu.Unlock()

			i, err := strconv.Atoi(strings.TrimPrefix(e.Key, "key-"))
			if err == nil && i%2 != site && writes[i].readable.IsZero() {
				writes[i].readable = time.Now()
				remaining--
				if remaining == 0 {
					close(allReadable)
				}
			}
		})
		if err != nil {
			return err
		}
		defer stop()
	}

	before, err := p.ScrapeAll(ctx, 0)
	if err != nil {
		return err
	}

	engine := load.Engine{Workers: 64, Rate: linkRate, Limit: len(writes)}
	err = engine.Run(ctx, func(s load.Slot) (load.Outcome, error) {
		c := p.Sites[s.Index%2]
		key := fmt.Sprintf("key-%08d", s.Index)
		value := incompressibleValue(linkValueBytes)
		_, err := c.Put(ctx, linkedBucket, key, value, nil)
		acknowledged := time.Now()
		if err == nil {
			_, err = c.Get(ctx, linkedBucket, key, nil)
		}

		w := &writes[s.Index]
		w.acknowledged = acknowledged
		w.put = acknowledged.Sub(s.Start)
		w.get = time.Since(acknowledged)
		return load.Succeeded, err
	})
	if err != nil {
		return err
	}

	select {
	case <-allReadable:
	case <-time.After(time.Minute):
		return errors.New("some keys have not reached the other site after a minute")
	}

	// The traffic includes the notices that each site sends back for the keys that it has merged.
	traffic, err := p.FinishSpan(ctx, before, p.Shorten(2*time.Second))
	if err != nil {
		return err
	}

	p.checkMedian("put latency", goalLinkLatency, writes, func(w timedWrite) time.Duration { return w.put })
	p.checkMedian("get latency", goalLinkLatency, writes, func(w timedWrite) time.Duration { return w.get })
	p.checkMedian("lag until the other site's feed has a put", goalLinkLag, writes, func(w timedWrite) time.Duration {
		return w.readable.Sub(w.acknowledged)
	})

	ratio := traffic.Increase(linkBytesMetric) / float64(len(writes)*linkValueBytes)
	p.CheckSpeedGoal(ratio <= goalLinkBytes, "bytes in both directions, per byte written",
		fmt.Sprint("at most ", goalLinkBytes), "%.2f", ratio)
	return nil
}

// checkMedian reports the distribution of a duration, whose median must be below goal.
func (p *linkBench) checkMedian(
	description string, goal time.Duration, writes []timedWrite, of func(timedWrite) time.Duration,
) {
	all := make([]time.Duration, len(writes))
	for i, w := range writes {
		all[i] = of(w)
	}
	slices.Sort(all)
	p50, p99 := all[len(all)/2], all[len(all)*99/100]
	p.CheckSpeedGoal(p50 < goal, description, fmt.Sprint("median under ", goal),
		"median %s ms, p99 %s ms", ms(p50), ms(p99))
}

// linkedCart is the document in linkedCartBucket.
type linkedCart struct {
	Items []string `json:"items"`
	Edits int      `json:"edits"`
}

// cartModel holds what the carts must contain. Its edits commute, because each item is added once,
// and is removed only at a site that has seen it.
type cartModel struct {
	mu    sync.Mutex
	items [linkedCarts]map[string]bool
	edits [linkedCarts]int
	// removable lists the items of each cart that each site may remove.
	removable [linkedCarts][2][]string
}

// edit adds the given item to a cart, and with some probability removes another item.
func (m *cartModel) edit(ctx context.Context, c *client.Client, site, cart int, item string) error {
	ops := []client.MapOp{client.AddToSet("/items", item), client.Increment("/edits", 1)}
	m.mu.Lock()
	if own := m.removable[cart][site]; len(own) > 0 && mathrand.N(2) == 0 {
		ops = append(ops, client.RemoveFromSet("/items", own[0]))
		m.removable[cart][site] = own[1:]
		delete(m.items[cart], own[0])
	}
	m.mu.Unlock()

	if _, err := c.Patch(ctx, linkedCartBucket, strconv.Itoa(cart), ops...); err != nil {
		return err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	m.items[cart][item] = true
	m.removable[cart][site] = append(m.removable[cart][site], item)
	m.edits[cart]++
	return nil
}

// countWrong returns the number of carts that differ from the model at a site.
func (m *cartModel) countWrong(ctx context.Context, c *client.Client) (wrong int, _ error) {
	for cart := range linkedCarts {
		var got linkedCart
		v, err := c.Get(ctx, linkedCartBucket, strconv.Itoa(cart), nil)
		if err == nil {
			err = json.Unmarshal(v.Data, &got)
		}
		if err != nil {
			return 0, err
		}

		slices.Sort(got.Items)
		if got.Edits != m.edits[cart] || !slices.Equal(got.Items, slices.Sorted(maps.Keys(m.items[cart]))) {
			wrong++
		}
	}

	return wrong, nil
}

// linkCarts fills carts at the first site and links their bucket. Either site may remove the
// initial items.
func (p *linkBench) linkCarts(ctx context.Context) (*cartModel, error) {
	if err := p.CreateBucket(ctx, linkedCartBucket, client.BucketProperties{Conflicts: "map"}); err != nil {
		return nil, err
	}

	m := new(cartModel)
	for cart := range linkedCarts {
		m.items[cart] = map[string]bool{}
		for i := range 6 {
			if err := m.edit(ctx, p.Sites[0], 0, cart, fmt.Sprint("initial-", i)); err != nil {
				return nil, err
			}
		}
		m.removable[cart][1] = slices.Clone(m.removable[cart][0])
		slices.Reverse(m.removable[cart][1])
	}

	return m, p.Link(ctx, linkedCartBucket)
}

// measureCut edits and reads the same carts at both sites while the link is cut, and checks them
// afterwards.
func (p *linkBench) measureCut(ctx context.Context, length time.Duration) error {
	m, err := p.linkCarts(ctx)
	if err != nil {
		return err
	}

	lab.Logf("cutting the link for %v", length)
	if _, err := p.Call(ctx, nil, "cut", "sites"); err != nil {
		return err
	}

	var requests, failures atomic.Int64
	count := func(err error) {
		requests.Add(1)
		if err != nil && failures.Add(1) <= harness.MaxShown {
			lab.Logf("%v", err)
		}
	}

	engine := load.Engine{Workers: 64, Rate: linkRate, Duration: length}
	err = engine.Run(ctx, func(s load.Slot) (load.Outcome, error) {
		site, cart := s.Index%2, s.Index/2%linkedCarts
		count(m.edit(ctx, p.Sites[site], site, cart, fmt.Sprint("item-", s.Index)))
		_, err := p.Sites[site].Get(ctx, linkedCartBucket, strconv.Itoa(cart), nil)
		count(err)
		return load.Succeeded, nil
	})
	if err == nil {
		err = p.AwaitState(ctx, admin.LinkDisconnected)
	}
	if err == nil {
		_, err = p.Call(ctx, nil, "heal")
	}

	if err != nil {
		return err
	}

	p.CheckSpeedGoal(failures.Load() == 0, "requests that failed during the cut", "none", "%d of %d",
		failures.Load(), requests.Load())
	return p.checkCarts(ctx, m)
}

// checkCarts verifies the link, which waits for it to catch up, and then compares both sites with
// the model.
func (p *linkBench) checkCarts(ctx context.Context, m *cartModel) error {
	healed := time.Now()
	differences, err := p.CountDifferences(ctx, linkedCartBucket)
	if err != nil {
		return err
	}

	p.CheckGoal(differences == 0, "keys that differ after healing", "none", "%d, verified after %.1f s",
		differences, time.Since(healed).Seconds())
	for site, c := range p.Sites {
		wrong, err := m.countWrong(ctx, c)
		if err != nil {
			return err
		}
		p.CheckGoal(wrong == 0, fmt.Sprintf("wrong carts at site %c", 'a'+site), "none", "%d of %d", wrong, linkedCarts)
	}

	return nil
}
