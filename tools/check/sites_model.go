package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"starling/client"
	"starling/internal/sleep"
)

const (
	siteCartBucket, siteCounterBucket = "carts", "visits"
	itemIndex, editsIndex             = "by_item", "by_edits"

	sharedKeys = 10 // number of carts, and of counters, that all sites edit
	// keptDrafts is the number of carts of its own that an editor keeps before it deletes the
	// oldest. A draft therefore lives long enough to reach the other sites.
	keptDrafts = 30
	editPause  = 100 * time.Millisecond
	// uncertainUnit is the size of an increment that may be lost. The remainder of a counter
	// therefore counts the other increments exactly.
	uncertainUnit = 1 << 32
)

// A siteModel holds what the carts and counters must contain. Its edits commute, because each item
// is added once, and is removed only by the editor that added it.
type siteModel struct {
	mu sync.Mutex
	// items holds every item that was ever added, and edits counts the certain edits of each live
	// cart.
	items map[string]modelItem
	edits map[string]int
	// increments and uncertainIncrements count the increments of each counter.
	increments, uncertainIncrements map[string]int64

	rounds, uncertainRounds, deletedCarts int
	failures                              []string
}

// A modelItem is an item that was added to a cart.
type modelItem struct {
	cart      string
	isRemoved bool
	// isUncertain is set if the edit that added the item may have been lost with its site.
	isUncertain bool
}

func newSiteModel() *siteModel {
	return &siteModel{
		items:               map[string]modelItem{},
		edits:               map[string]int{},
		increments:          map[string]int64{},
		uncertainIncrements: map[string]int64{},
	}
}

// A siteEditor edits the carts and counters at one site, and records its edits in the model.
type siteEditor struct {
	model  *siteModel
	client *client.Client

	// mu is held during each round of edits.
	mu          sync.Mutex
	isUncertain bool
	removable   map[string][]string // the editor's items in each shared cart
	drafts      []string

	// endLoop stops the editor after its current round, and cancel also interrupts that round.
	endLoop, cancel context.CancelFunc
	done            chan struct{}
}

func startSiteEditor(ctx context.Context, m *siteModel, c *client.Client, name string) *siteEditor {
	e := &siteEditor{model: m, client: c, removable: map[string][]string{}, done: make(chan struct{})}
	ctx, e.cancel = context.WithCancel(ctx)
	loop, endLoop := context.WithCancel(ctx)
	e.endLoop = endLoop

	go func() {
		defer close(e.done)
		for round := 0; sleep.For(loop, editPause) == nil; round++ {
			e.runRound(ctx, fmt.Sprint(name, "-", round))
		}
	}()
	return e
}

// stop waits for the current round, and stops the editor. It may be called more than once.
func (e *siteEditor) stop() {
	e.endLoop()
	<-e.done
	e.cancel()
}

// abort stops the editor of a site that no longer responds.
func (e *siteEditor) abort() {
	e.cancel()
	<-e.done
}

// expectLoss waits for the current round, and marks all later edits as uncertain.
func (e *siteEditor) expectLoss() {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.isUncertain = true
}

// runRound adds an item to a shared cart and increments the counter of the same name. A certain
// round may also remove an item, and replaces the editor's oldest draft with a new one.
func (e *siteEditor) runRound(ctx context.Context, item string) {
	e.mu.Lock()
	defer e.mu.Unlock()

	key := strconv.Itoa(rand.N(sharedKeys))
	ops := []client.MapOp{client.AddToSet("/items", item), client.Increment("/edits", 1)}
	if e.isUncertain {
		// The model allows these edits to be missing, so their errors do not matter.
		_, _ = e.client.Patch(ctx, siteCartBucket, key, ops...)
		_, _ = e.client.Add(ctx, siteCounterBucket, key, uncertainUnit, nil)
		e.model.update(nil, func(m *siteModel) {
			m.items[item] = modelItem{cart: key, isUncertain: true}
			m.uncertainIncrements[key]++
			m.uncertainRounds++
		})
		return
	}

	removed := ""
	if own := e.removable[key]; len(own) > 0 && rand.N(2) == 0 {
		removed, e.removable[key] = own[0], own[1:]
		ops = append(ops, client.RemoveFromSet("/items", removed))
	}
	e.removable[key] = append(e.removable[key], item)

	_, err := e.client.Patch(ctx, siteCartBucket, key, ops...)
	e.model.update(err, func(m *siteModel) {
		m.items[item] = modelItem{cart: key}
		if removed != "" {
			m.items[removed] = modelItem{cart: key, isRemoved: true}
		}
		m.edits[key]++
		m.rounds++
	})

	_, err = e.client.Add(ctx, siteCounterBucket, key, 1, nil)
	e.model.update(err, func(m *siteModel) { m.increments[key]++ })

	e.replaceDraft(ctx, "draft-"+item)
}

// replaceDraft creates a cart whose only item is its own name, and deletes the oldest such cart.
func (e *siteEditor) replaceDraft(ctx context.Context, draft string) {
	_, err := e.client.Patch(ctx, siteCartBucket, draft,
		client.AddToSet("/items", draft), client.Increment("/edits", 1))
	e.model.update(err, func(m *siteModel) {
		m.items[draft] = modelItem{cart: draft}
		m.edits[draft] = 1
	})

	if e.drafts = append(e.drafts, draft); len(e.drafts) <= keptDrafts {
		return
	}

	oldest := e.drafts[0]
	e.drafts = e.drafts[1:]
	_, err = e.client.Delete(ctx, siteCartBucket, oldest, nil)
	e.model.update(err, func(m *siteModel) {
		m.items[oldest] = modelItem{cart: oldest, isRemoved: true}
		delete(m.edits, oldest)
		m.deletedCarts++
	})
}

// update records the result of a request: its error, or else its effect.
func (m *siteModel) update(err error, apply func(*siteModel)) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if err != nil {
		m.failures = append(m.failures, err.Error())
		return
	}
	apply(m)
}

// A siteCart is a document in siteCartBucket.
type siteCart struct {
	Items []string `json:"items"`
	Edits int      `json:"edits"`
}

// A siteAudit compares one site with the model.
type siteAudit struct {
	*siteModel
	client *client.Client
	carts  map[string]siteCart // the carts that the site lists
	wrong  []string
}

// audit describes each difference between a site and the model. All editors must have stopped.
func (m *siteModel) audit(ctx context.Context, c *client.Client) (wrong []string, _ error) {
	a := &siteAudit{siteModel: m, client: c, carts: map[string]siteCart{}}
	for _, check := range []func(context.Context) error{a.checkCarts, a.checkCounters, a.checkIndexes} {
		if err := check(ctx); err != nil {
			return nil, err
		}
	}
	return a.wrong, nil
}

func (a *siteAudit) reportf(format string, args ...any) {
	a.wrong = append(a.wrong, fmt.Sprintf(format, args...))
}

// checkCarts reads all carts. An uncertain edit is atomic, so it must be counted exactly if its
// item is present.
func (a *siteAudit) checkCarts(ctx context.Context) error {
	for key, err := range a.client.Keys(ctx, siteCartBucket, &client.KeysOptions{Values: true}) {
		var cart siteCart
		if err == nil {
			err = json.Unmarshal(key.Value.Data, &cart)
		}
		if err != nil {
			return err
		}
		a.carts[key.Name] = cart
	}

	wantEdits := maps.Clone(a.edits)
	for name, item := range a.items {
		isPresent := slices.Contains(a.carts[item.cart].Items, name)
		switch {
		case item.isUncertain && isPresent:
			wantEdits[item.cart]++
		case !item.isUncertain && isPresent == item.isRemoved:
			a.reportf("item %s of cart %s: present=%t, want %t", name, item.cart, isPresent, !item.isRemoved)
		}
	}

	for name, cart := range a.carts {
		if cart.Edits != wantEdits[name] {
			a.reportf("cart %s has %d edits, want %d", name, cart.Edits, wantEdits[name])
		}
	}
	return nil
}

func (a *siteAudit) checkCounters(ctx context.Context) error {
	for key, want := range a.increments {
		var got int64
		v, err := a.client.Get(ctx, siteCounterBucket, key, nil)
		if err == nil {
			err = json.Unmarshal(v.Data, &got)
		}
		if err != nil {
			return err
		}

		if got%uncertainUnit != want || got/uncertainUnit > a.uncertainIncrements[key] {
			a.reportf("counter %s has %d certain and %d uncertain increments, want %d and at most %d",
				key, got%uncertainUnit, got/uncertainUnit, want, a.uncertainIncrements[key])
		}
	}
	return nil
}

// checkIndexes compares both indexes with the carts. It also queries the items that were removed.
func (a *siteAudit) checkIndexes(ctx context.Context) error {
	wantByEdits := map[int][]string{}
	for name, cart := range a.carts {
		wantByEdits[cart.Edits] = append(wantByEdits[cart.Edits], name)
	}

	for edits, want := range wantByEdits {
		if err := a.checkQuery(ctx, editsIndex, edits, want); err != nil {
			return err
		}
	}

	for name, item := range a.items {
		var want []string
		if slices.Contains(a.carts[item.cart].Items, name) {
			want = []string{item.cart}
		}
		if err := a.checkQuery(ctx, itemIndex, name, want); err != nil {
			return err
		}
	}
	return nil
}

func (a *siteAudit) checkQuery(ctx context.Context, index string, value any, want []string) error {
	var got []string
	o := &client.QueryOptions{Equal: []any{value}, KeysOnly: true}
	for key, err := range a.client.Query(ctx, siteCartBucket, index, o) {
		if err != nil {
			return err
		}
		got = append(got, key.Name)
	}

	slices.Sort(want)
	if !slices.Equal(got, want) {
		a.reportf("index %s has the carts %q for %v, want %q", index, got, value, want)
	}
	return nil
}
