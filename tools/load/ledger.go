package load

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync"

	starling "starling/client"
)

// A Ledger records the puts of a key that has a single writer, and checks that no acknowledged put was
// lost. Puts are numbered from 1, and each value must reveal the number of its put. Each put must
// supersede the last acknowledged put, for example by sending its context.
//
// The zero value describes a key that was never written. A Ledger is not safe for concurrent use. Its
// size is bounded, so it suits loads of millions of requests. Keys with several writers need the full
// history that package oracle checks.
type Ledger struct {
	begun int // puts begun
	acked int // the last acknowledged; 0: none
	token string
	// refused are the latest puts that were answered as not applied.
	refused []int
}

const maxRefused = 64

// Begin records that a put is about to be sent, and returns its number.
func (l *Ledger) Begin() int {
	l.begun++
	return l.begun
}

// Ack records that the latest put was acknowledged. token is the context of the response, if it has one.
func (l *Ledger) Ack(number int, token string) {
	l.acked, l.token = number, token
}

// Acked returns the number of the last acknowledged put, or 0 if there is none.
func (l *Ledger) Acked() int { return l.acked }

// refuse notes that a put was answered as not applied.
func (l *Ledger) refuse(number int) {
	if len(l.refused) == maxRefused {
		l.refused = slices.Delete(l.refused, 0, 1)
	}
	l.refused = append(l.refused, number)
}

// current tells whether a value has all that was acknowledged: it is the
// value of the last acknowledged put, or of one begun after it, which
// supersedes it and whose outcome is not known.
func (l *Ledger) current(number int) bool { return number >= l.acked && number <= l.begun }

// saw learns from a read, and reports whether it was stale: it lacked what
// was acknowledged before. The context of an answer that shows more than the
// last acknowledged value lets the next put supersede all of it.
func (l *Ledger) saw(numbers []int, token string) (stale bool) {
	if !slices.ContainsFunc(numbers, l.current) {
		return l.acked > 0
	}
	if len(numbers) > 1 || numbers[0] != l.acked {
		l.token = token
	}
	return false
}

// Check takes the numbers of the values that a read returned while no put was in progress. It returns
// an error if they include neither the last acknowledged put nor a later put, or if they include a put
// that was never sent or that was rejected as not applied.
func (l *Ledger) Check(numbers []int) error {
	switch {
	case l.acked == 0:
	case len(numbers) == 0:
		return fmt.Errorf("has nothing of put %d, which was acknowledged", l.acked)
	case !slices.ContainsFunc(numbers, l.current):
		return fmt.Errorf("has puts %v, and of put %d, which was acknowledged, nothing", numbers, l.acked)
	}
	for _, n := range numbers {
		switch {
		case n < 1 || n > l.begun:
			return fmt.Errorf("has put %d; the last was %d", n, l.begun)
		case slices.Contains(l.refused, n):
			return fmt.Errorf("has put %d, which was answered as not applied", n)
		}
	}
	return nil
}

// Check is the outcome of [Clients.Verify].
type Check struct {
	// Keys had at least one acknowledged put; Copies of them were read.
	Keys, Copies int
	// Siblings counts copies with more than one value: puts whose outcome was
	// unknown may leave them.
	Siblings int
	// Findings says what is wrong, in no order. Empty: every owner has every
	// acknowledged write.
	Findings []Finding
}

// Finding is a copy that is not as it must be.
type Finding struct {
	Key, Owner, Text string
}

// String is the finding in one line.
func (f Finding) String() string { return fmt.Sprintf("%s: %s %s", f.Key, f.Owner, f.Text) }

// Verify asks each owner of each key for its copy: at consistency one an
// owner answers from its own. Call it after a Run, once no fault is left.
func (c *Clients) Verify(ctx context.Context) (Check, error) {
	v := verifier{all: c, ctx: ctx, transport: &http.Transport{MaxIdleConnsPerHost: len(c.clients)}}
	defer v.transport.CloseIdleConnections()
	if err := v.learnAddresses(); err != nil {
		return Check{}, err
	}
	err := Each(ctx, len(c.clients), len(c.clients), func(_ context.Context, i int) error { return v.client(c.clients[i]) })
	return v.check, err
}

func askJSON(ctx context.Context, transport http.RoundTripper, target string, doc any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return err
	}
	a, err := exchange(transport, req)
	if err == nil && a.status != http.StatusOK {
		err = a.asError()
	}
	if err == nil {
		err = json.Unmarshal(a.body, doc)
	}
	if err != nil {
		return fmt.Errorf("load: %s: %w", target, err)
	}
	return nil
}

// verifier is a Verify under way.
type verifier struct {
	all       *Clients
	ctx       context.Context
	transport *http.Transport
	live      int               // the endpoint that is asked for owners
	addresses map[string]string // by member name

	mu    sync.Mutex
	check Check
}

func (v *verifier) learnAddresses() error {
	var doc starling.Cluster
	var err error
	for v.live = range v.all.endpoints {
		if err = askJSON(v.ctx, v.transport, v.all.endpoints[v.live]+"/v1/cluster", &doc); err == nil {
			break
		}
	}
	if err != nil {
		return err
	}
	v.addresses = make(map[string]string, len(doc.Members))
	for _, m := range doc.Members {
		v.addresses[m.Name] = "http://" + m.HTTP
	}
	return nil
}

// client checks the keys of one client.
func (v *verifier) client(c *client) error {
	for k := range c.keys {
		key := KeyName(c.index, k)
		var ring struct{ Owners []string }
		if err := askJSON(v.ctx, v.transport, fmt.Sprintf("%s/v1/ring/%s/%s", v.all.endpoints[v.live], v.all.opts.Bucket, key), &ring); err != nil {
			return err
		}
		for _, owner := range ring.Owners {
			values, err := v.copyAt(owner, key)
			if err != nil {
				return err
			}
			v.judge(&c.keys[k], key, owner, values)
		}
		if c.keys[k].acked > 0 {
			v.mu.Lock()
			v.check.Keys++
			v.mu.Unlock()
		}
	}
	return nil
}

// copyAt reads the copy of one owner.
func (v *verifier) copyAt(owner, key string) ([]string, error) {
	req, err := http.NewRequestWithContext(v.ctx, http.MethodGet, v.all.keyURL(v.addresses[owner], key)+"?consistency=one", nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", "*/*, application/json")
	a, err := exchange(v.transport, req)
	if err == nil && !good(a.status) && a.status != http.StatusNotFound {
		err = a.asError()
	}
	if err != nil {
		return nil, fmt.Errorf("load: %s at its owner %s: %w", key, owner, err)
	}
	return a.values()
}

func (v *verifier) judge(h *Ledger, key, owner string, values []string) {
	numbers, err := numbersOf(key, values, v.all.opts.ValueBytes)
	if err == nil {
		err = h.Check(numbers)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.check.Copies++
	if len(values) > 1 {
		v.check.Siblings++
	}
	if err != nil {
		v.check.Findings = append(v.check.Findings, Finding{Key: key, Owner: owner, Text: err.Error()})
	}
}
