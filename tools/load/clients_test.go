package load

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// cell is one node of a pretended cluster: all share the values of one
// recorder, and each may be told to lose or spoil its copies.
type cell struct {
	all   *recorder
	names []string // of all nodes
	urls  []string
	self  int
	// copyOf changes what a read at consistency one is answered.
	copyOf func(key string, value []byte) []byte
}

func (n *cell) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == "/v1/cluster":
		type member struct {
			Name string `json:"name"`
			HTTP string `json:"http"`
		}
		var doc struct {
			Members []member `json:"members"`
		}
		for i, name := range n.names {
			doc.Members = append(doc.Members, member{Name: name, HTTP: strings.TrimPrefix(n.urls[i], "http://")})
		}
		_ = json.NewEncoder(w).Encode(doc)
	case strings.HasPrefix(r.URL.Path, "/v1/ring/"):
		_ = json.NewEncoder(w).Encode(map[string][]string{"owners": n.names})
	case r.URL.RawQuery == "consistency=one" && n.copyOf != nil:
		n.all.mu.Lock()
		value := n.copyOf(r.URL.Path, n.all.values[r.URL.Path])
		n.all.mu.Unlock()
		if value == nil {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		_, _ = w.Write(value)
	default:
		n.all.ServeHTTP(w, r)
	}
}

// pretendCluster starts n cells.
func pretendCluster(t *testing.T, n int) (*recorder, []*cell) {
	t.Helper()
	all := newRecorder()
	cells := make([]*cell, n)
	var names, urls []string
	for i := range cells {
		cells[i] = &cell{all: all, self: i}
		names, urls = append(names, fmt.Sprint("c", i)), append(urls, serve(t, cells[i]))
	}
	for _, c := range cells {
		c.names, c.urls = names, urls
	}
	return all, cells
}

func newClients(t *testing.T, o ClientOptions) *Clients {
	t.Helper()
	c, err := NewClients(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// runFor drives clients until enough has happened.
func (c *Clients) runFor(t *testing.T, enough func() bool) Trace {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	var wg sync.WaitGroup
	wg.Go(func() { c.Run(ctx) })
	for !enough() && ctx.Err() == nil {
		time.Sleep(time.Millisecond) // what the clients do can only be asked
	}
	gaveUp := ctx.Err() != nil
	cancel()
	wg.Wait()
	if gaveUp {
		t.Fatalf("the clients did too little in 20 s; failures: %q", c.Failures())
	}
	return c.Trace()
}

func (s *recorder) handled(n int) func() bool {
	return func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.methods[http.MethodGet]+s.methods[http.MethodPut] >= n
	}
}

func TestClientsWriteTheirOwnKeysWithContexts(t *testing.T) {
	all, cells := pretendCluster(t, 3)
	c := newClients(t, ClientOptions{Endpoints: cells[0].urls, Clients: 6, KeysEach: 5, ValueBytes: 100})
	trace := c.runFor(t, all.handled(1000))
	if n := c.Done(); n != int64(len(trace.Requests)) || n < 1000 {
		t.Errorf("%d requests done, %d recorded", n, len(trace.Requests))
	}
	var puts, gets, at [3]int
	for _, r := range trace.Requests {
		kind := &gets
		if r.Put {
			kind = &puts
		}
		kind[r.Endpoint]++
		at[r.Endpoint]++
		if r.Failed || r.Stale || r.Moved || r.Took <= 0 {
			t.Fatalf("%+v", r)
		}
	}
	for i := range at {
		if puts[i] < at[i]/3 || gets[i] < at[i]/3 {
			t.Errorf("endpoint %d: %d puts and %d gets", i, puts[i], gets[i])
		}
	}
	if all.stale != 0 || len(all.values) > 6*5 || !all.queries["consistency=quorum&timeout=2s"] {
		t.Errorf("%d stale puts, %d keys, queries %v", all.stale, len(all.values), all.queries)
	}
	check, err := c.Verify(t.Context())
	if err != nil || len(check.Findings) > 0 || check.Keys != len(all.values) || check.Copies != 3*30 {
		t.Errorf("%+v, %v", check, err)
	}
	for path, value := range all.values {
		if len(value) != 100 {
			t.Errorf("%s has %d bytes", path, len(value))
		}
	}
}

func TestFreshKeysStopsWritingOldKeys(t *testing.T) {
	all, cells := pretendCluster(t, 1)
	c := newClients(t, ClientOptions{Endpoints: cells[0].urls, Clients: 2, KeysEach: 3})
	c.runFor(t, all.handled(100))
	before := maps.Clone(all.writes)
	c.FreshKeys()
	c.runFor(t, all.handled(200))
	for path, n := range before {
		if all.writes[path] != n {
			t.Errorf("%s was written again after FreshKeys", path)
		}
	}
	if check, err := c.Verify(t.Context()); err != nil || check.Keys != len(all.values) || check.Keys <= len(before) {
		t.Errorf("%+v, %v; %d keys at first, %d at last", check, err, len(before), len(all.values))
	}
}

// An endpoint that refuses connections costs nothing; one that hangs costs
// each client one request.
func TestClientsFailOver(t *testing.T) {
	all, cells := pretendCluster(t, 2)
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	refusing := "http://" + closed.Addr().String()
	_ = closed.Close()
	release := make(chan struct{})
	var hung atomic.Int64
	hanging := serve(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		hung.Add(1)
		<-release
	}))
	t.Cleanup(func() { close(release) })
	endpoints := []string{refusing, cells[0].urls[0], hanging, cells[1].urls[1]}
	const timeout = 300 * time.Millisecond
	c := newClients(t, ClientOptions{Endpoints: endpoints, Clients: 8, KeysEach: 4, Timeout: timeout})
	enough := all.handled(500)
	trace := c.runFor(t, func() bool { return enough() && hung.Load() >= 2 })
	failed, moved := 0, 0
	for _, r := range trace.Requests {
		if r.Failed {
			failed++
			if r.Endpoint != 2 || r.Status != 0 || r.Took < timeout {
				t.Errorf("failed: %+v", r)
			}
		}
		if r.Moved {
			moved++
		}
	}
	// Two clients are at home at each.
	if failed != 2 || moved != 2 || hung.Load() != 2 {
		t.Errorf("%d failed, %d moved, %d hung, want 2 each: %q", failed, moved, hung.Load(), c.Failures())
	}
	if notes := c.Failures(); len(notes) != 2 || !strings.Contains(notes[0], hanging) {
		t.Errorf("failures %q", notes)
	}
	c.ResetEndpoints()
	more := all.handled(1000)
	c.runFor(t, func() bool { return more() && hung.Load() >= 4 })
}

// At a fixed rate an endpoint that hangs for a while is asked as often as before, and the
// time that requests waited for a free client is theirs.
func TestRateIsMaintainedDuringStall(t *testing.T) {
	const rate, stall = 500, 300 * time.Millisecond
	all := newRecorder()
	var once sync.Once
	var mu sync.RWMutex // held while the endpoint hangs
	endpoint := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		once.Do(func() {
			mu.Lock()
			time.AfterFunc(stall, mu.Unlock)
		})
		mu.RLock()
		defer mu.RUnlock()
		all.ServeHTTP(w, r)
	}))
	c := newClients(t, ClientOptions{Endpoints: []string{endpoint}, Clients: 4, KeysEach: 4, Rate: rate, Timeout: time.Minute})
	trace := c.runFor(t, all.handled(rate))
	first, last := trace.Requests[0].Start, time.Duration(0)
	late := 0
	for _, r := range trace.Requests {
		if r.Failed {
			t.Errorf("failed: %+v", r)
		}
		if r.Took > stall/2 {
			late++
		}
		first, last = min(first, r.Start), max(last, r.Start)
	}
	if want := 1 + int((last-first+time.Microsecond).Seconds()*rate); len(trace.Requests) != want {
		t.Errorf("%d requests in %v, want %d", len(trace.Requests), last-first, want)
	}
	// With four clients alone in a closed loop it would be four.
	if least := int(stall.Seconds() / 2 * rate); late < least*9/10 {
		t.Errorf("%d requests took more than half the stall, want about %d", late, least)
	}
}

// Without an endpoint that answers every request fails, slowly.
func TestClientsBackOff(t *testing.T) {
	var asked atomic.Int64
	refuse := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	c := newClients(t, ClientOptions{Endpoints: []string{refuse}, Clients: 1})
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	c.Run(ctx)
	s := c.Trace().Summarize(Window{From: time.Now().Add(-time.Minute), Till: time.Now()})
	if s.Requests == 0 || s.Failed != s.Requests || s.SuccessPercent() != 0 || asked.Load() > 12 {
		t.Errorf("%d asked, %+v", asked.Load(), s)
	}
}

func TestVerifyFindsIncorrectReplicas(t *testing.T) {
	all, cells := pretendCluster(t, 3)
	c := newClients(t, ClientOptions{Endpoints: cells[0].urls, Clients: 1, KeysEach: 1})
	c.runFor(t, all.handled(20))
	for _, tt := range []struct {
		name   string
		copyOf func(string, []byte) []byte
		want   string
	}{
		{"lost", func(string, []byte) []byte { return nil }, "has no value, but put"},
		{"older", func(string, []byte) []byte { return valueOf(KeyName(0, 0), 1, 256) }, "is missing acknowledged put"},
		{"of another key", func(string, []byte) []byte { return valueOf(KeyName(0, 1), 1, 256) }, "never written"},
		{"cut short", func(_ string, v []byte) []byte { return v[:len(v)-1] }, "never written"},
		{"garbled", func(_ string, v []byte) []byte { return append(v[:len(v)-1:len(v)-1], 'x') }, "never written"},
		{"not yet written", func(string, []byte) []byte { return valueOf(KeyName(0, 0), 1<<20, 256) }, "is missing acknowledged put"},
	} {
		cells[1].copyOf = tt.copyOf
		check, err := c.Verify(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if len(check.Findings) != 1 || check.Findings[0].Owner != "c1" || !strings.Contains(check.Findings[0].String(), tt.want) {
			t.Errorf("%s: %v, want %q at c1", tt.name, check.Findings, tt.want)
		}
	}
}

func TestClientOptions(t *testing.T) {
	good := ClientOptions{Endpoints: []string{"127.0.0.1:1"}}
	if _, err := NewClients(good); err != nil {
		t.Error(err)
	}
	for want, o := range map[string]ClientOptions{
		"endpoints":   {},
		"use http":    {Endpoints: []string{"http://"}},
		"clients":     {Endpoints: good.Endpoints, Clients: -1},
		"keys":        {Endpoints: good.Endpoints, KeysEach: -1},
		"value bytes": {Endpoints: good.Endpoints, ValueBytes: 10},
		"timeout":     {Endpoints: good.Endpoints, Timeout: -1},
		"per second":  {Endpoints: good.Endpoints, Rate: -1},
	} {
		if _, err := NewClients(o); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want an error about %q", o, err, want)
		}
	}
}

// told makes a ledger: a is a put that was acknowledged, r one that was
// refused, ? one of unknown outcome.
func told(story string) *Ledger {
	h := &Ledger{}
	for _, what := range story {
		n := h.Begin()
		switch what {
		case 'a':
			h.Ack(n, "token "+string(rune('0'+n)))
		case 'r':
			h.reject(n)
		}
	}
	return h
}

func TestLedgerCheck(t *testing.T) {
	for _, tt := range []struct {
		story  string
		copy   []int
		accept bool
	}{
		{"", nil, true},
		{"?", nil, true},
		{"?", []int{1}, true},
		{"a", []int{1}, true},
		{"a", nil, false},
		{"aa", []int{1}, false},
		{"aa", []int{2}, true},
		{"aa", []int{1, 2}, true}, // stamped twice, and only one of them superseded
		{"a?", []int{1}, true},
		{"a?", []int{2}, true}, // it supersedes what was acknowledged
		{"a??", []int{2, 3}, true},
		{"a?a", []int{3}, true},
		{"a?a", []int{2, 3}, true},
		{"a?a", []int{2}, false}, // it never knew of put 3
		{"ar", []int{1}, true},
		{"ar", []int{2}, false},
		{"ar", []int{1, 2}, false},
		{"ara", []int{2, 3}, false},
		{"aa", []int{2, 3}, false},
		{"a", []int{0, 1}, false},
	} {
		if err := told(tt.story).Check(tt.copy); (err == nil) != tt.accept {
			t.Errorf("puts %q, copy %v: %v", tt.story, tt.copy, err)
		}
	}
}

func TestLedgerRecordRead(t *testing.T) {
	for _, tt := range []struct {
		story string
		seen  []int
		stale bool
		token string // of the next put
	}{
		{"a", []int{1}, false, "token 1"},
		{"a", nil, true, "token 1"},
		{"", nil, false, ""},
		{"aa", []int{1}, true, "token 2"},
		{"a?", []int{2}, false, "read"},
		{"a?", []int{1, 2}, false, "read"},
		{"a?a", []int{2, 3}, false, "read"},
		{"a?a", []int{2}, true, "token 3"},
	} {
		h := told(tt.story)
		if stale := h.recordRead(tt.seen, "read"); stale != tt.stale || h.token != tt.token {
			t.Errorf("puts %q, read %v: stale %v, token %q", tt.story, tt.seen, stale, h.token)
		}
	}
}

func TestRejectedPutsAreBounded(t *testing.T) {
	h := told(strings.Repeat("r", maxRejected+10))
	if len(h.rejected) != maxRejected || h.rejected[0] != 11 || h.rejected[maxRejected-1] != maxRejected+10 {
		t.Errorf("%d kept, %v", len(h.rejected), h.rejected)
	}
}

func TestValuesEncodePutNumber(t *testing.T) {
	value := func(n int) string { return string(valueOf("k", n, 100)) }
	if numbers, err := numbersOf("k", []string{value(12), value(7)}, 100); err != nil || !slices.Equal(numbers, []int{7, 12}) {
		t.Errorf("%v, %v", numbers, err)
	}
	for _, v := range []string{"", "k put", "k put x ", "j put 1 .", "k put 1", value(1) + ".", value(1)[:99], value(1)[:99] + "x", " " + value(1)} {
		if numbers, err := numbersOf("k", []string{v}, 100); err == nil {
			t.Errorf("%q is taken for put %v", v, numbers)
		}
	}
}

func TestWindows(t *testing.T) {
	epoch := time.Now()
	at := func(ms int) time.Time { return epoch.Add(time.Duration(ms) * time.Millisecond) }
	trace := Trace{Epoch: epoch}
	for i := range 100 { // one begins each 10 ms and takes i+1 ms
		trace.Requests = append(trace.Requests, Request{
			Start: time.Duration(10*i) * time.Millisecond, Took: time.Duration(i+1) * time.Millisecond,
			Failed: i%50 == 0, Stale: i == 3, Put: i%2 == 0,
		})
	}
	for _, tt := range []struct {
		w                       Window
		requests, failed, stale int
		p50, p99, most          int
	}{
		{Window{From: epoch, Till: at(1000)}, 100, 2, 1, 50, 99, 100},
		{Window{From: at(30), Till: at(40)}, 1, 0, 1, 4, 4, 4},
		{Window{From: epoch, Till: at(1000), Only: func(r Request) bool { return r.Put }}, 50, 2, 0, 49, 99, 99},
		{Window{From: at(2000), Till: at(3000)}, 0, 0, 0, 0, 0, 0},
	} {
		s := trace.Summarize(tt.w)
		ms := func(d time.Duration) int { return int(d / time.Millisecond) }
		if s.Requests != tt.requests || s.Failed != tt.failed || s.Stale != tt.stale ||
			ms(s.P50) != tt.p50 || ms(s.P99) != tt.p99 || ms(s.Max) != tt.most {
			t.Errorf("%+v: %+v, want %v", tt.w, s, tt)
		}
	}
	if s := trace.Summarize(Window{From: epoch, Till: at(1000)}); s.PerSecond != 100 || s.SuccessPercent() != 98 {
		t.Errorf("%+v", s)
	}
}
