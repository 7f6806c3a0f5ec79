//go:build clients

package e2e

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"
)

// conformanceCase is a case of testdata/clients/conformance.yaml, which describes the fields.
type conformanceCase struct {
	Name, Mode string
	Delimited  bool
	Indexed    bool
	Dropped    bool
	Scripted   bool
	Hedged     bool
	Shared     bool
	Steps      []conformanceStep
}

type conformanceStep struct {
	Want, Until, Never fields
	As, Handle, Token  string
	Observed           bool
	Alone, Last        bool
	Sharing            *bool
	Together           []conformanceStep
	Times              int
	Faults, Endpoints  []string
	Meanwhile          *conformanceStep
	TimeoutMS          int    `yaml:"timeout_ms"`
	Call               fields `yaml:",inline"`
}

func TestClientsConform(t *testing.T) {
	text, err := os.ReadFile("testdata/clients/conformance.yaml")
	noError(t, err)
	var cases []conformanceCase
	noError(t, yaml.Unmarshal(text, &cases))
	drivers := startDrivers(t)
	c := startCluster(t, 3)
	other := startCluster(t, 1)

	// The cases mostly wait for timeouts, so more of them run at once than t.Parallel would allow.
	slots := make(chan struct{}, 64)
	var running sync.WaitGroup
	defer running.Wait()

	created := map[string]bool{}
	for _, test := range cases {
		test.Scripted = test.Scripted || test.Shared
		for _, network := range []string{"pass", "lose", "delay", "repeat"} {
			if test.Scripted && network != "pass" {
				continue
			}

			for language, d := range drivers {
				if test.Shared && language == "python" { // The blocking client shares no requests.
					continue
				}

				bucket := language + "-" + network + "-" + test.Mode
				if test.Delimited {
					bucket += "-delimited"
				}
				if test.Indexed {
					bucket += "-indexed"
				}
				if test.Dropped {
					bucket += "-dropped"
				}

				if !created[bucket] {
					created[bucket] = true
					properties := fmt.Sprintf(`"conflicts": %q, "sloppy": false`, test.Mode)
					if test.Mode == "map" {
						properties += `, "changes": "1h"`
					}
					if test.Delimited {
						properties += `, "partition_delimiter": "/"`
					}
					if test.Indexed {
						properties += `, "indexes": {"by_author": ["/author", "/n"]}`
					}
					c.do(http.StatusOK, "PUT", 1, "/v1/buckets/"+bucket, "{"+properties+"}")
					if test.Dropped {
						c.do(http.StatusNoContent, "DELETE", 1, "/v1/buckets/"+bucket+"?confirm="+bucket, "")
					}
				}

				slots <- struct{}{}
				running.Go(func() {
					defer func() { <-slots }()
					t.Run(language+"/"+network+"/"+test.Name, func(t *testing.T) {
						proxy := &faultProxy{
							t:          t,
							cluster:    c,
							other:      other,
							mode:       test.Mode,
							network:    network,
							hedged:     test.Hedged || !test.Scripted,
							unanswered: map[string]int{},
							overtaken:  map[string]bool{},
							unknown:    map[string]attemptHeader{},
							sentKeys:   map[string]bool{},
							isShared:   test.Shared,
						}
						(&conformanceRun{
							t:        t,
							test:     test,
							driver:   d,
							observer: drivers["go"],
							bucket:   bucket,
							proxy:    proxy,
						}).run()
					})
				})
			}
		}
	}
}

// conformanceRun runs one case with one client.
type conformanceRun struct {
	t           *testing.T
	test        conformanceCase
	driver      driver
	observer    driver
	bucket, url string
	proxy       *faultProxy
	saved       sync.Map // The fields of named results, by "$name.field".
}

func (r *conformanceRun) run() {
	server := httptest.NewServer(r.proxy)
	defer server.Close()
	defer server.Config.Close() // Close would wait for the feeds.

	r.url = server.URL
	r.saved.Store("$large", strings.Repeat("x", 9000))
	for i, step := range r.test.Steps {
		r.proxy.setScript(step.Faults, func() { r.check(*step.Meanwhile) })
		if step.Together != nil {
			r.checkTogether(step)
		} else {
			var calls sync.WaitGroup
			for range max(step.Times, 1) {
				calls.Go(func() { r.check(step) })
			}
			calls.Wait()
		}

		if unused := r.proxy.setScript(nil, nil); len(unused) > 0 && !strings.HasSuffix(unused[0], "...") {
			r.t.Errorf("no request met the faults %v", unused)
		}
		if r.t.Failed() {
			r.t.Fatalf("step %d failed", i+1)
		}
	}
}

// checkTogether starts the calls of a step in one turn of the client's event loop.
func (r *conformanceRun) checkTogether(step conformanceStep) {
	var calls []conformanceStep
	for _, call := range step.Together {
		for i := range max(call.Times, 1) {
			number := func(_, s string) any { return strings.ReplaceAll(s, "#", strconv.Itoa(i)) }
			numbered := call
			numbered.Call = mapStrings("", call.Call, number).(fields)
			numbered.Want = mapStrings("", call.Want, number).(fields)
			calls = append(calls, numbered)
		}
	}

	othersReturned := make(chan struct{})
	r.proxy.mu.Lock()
	r.proxy.othersReturned, r.proxy.sharedRequests = othersReturned, 0
	r.proxy.mu.Unlock()

	var others, last sync.WaitGroup
	for _, call := range calls {
		call.Call["together"] = len(calls)
		map[bool]*sync.WaitGroup{false: &others, true: &last}[call.Last].Go(func() { r.check(call) })
	}
	others.Wait()
	close(othersReturned)
	last.Wait()

	r.proxy.mu.Lock()
	defer r.proxy.mu.Unlock()
	if n := r.proxy.sharedRequests; (n == 0) != step.Alone {
		r.t.Errorf("the calls have shared %d requests", n)
	}
}

// check makes the call of a step, and compares its result.
func (r *conformanceRun) check(step conformanceStep) {
	switch step.Call["op"] {
	case "release":
		r.proxy.releaseHeld()
		return
	case "wait_idle":
		r.proxy.waitUntilIdle()
		return
	}

	call := fields{"client": r.clientOptions(step), "bucket": r.bucket, "handle": r.t.Name() + step.Handle}
	maps.Copy(call, r.substitute(step.Call))
	want := r.substitute(step.Want)
	maps.Copy(want, r.substitute(step.Until))
	ctx, cancel := context.WithTimeout(r.t.Context(), 40*time.Second)
	defer cancel()

	d := r.driver
	if step.Observed {
		d = r.observer
	}

	got := d.do(ctx, call)
	for ; !matchesResult(got, want); got = d.do(ctx, call) {
		hasFailed := got["error"] != nil && got["maybe_applied"] != true
		if step.Until == nil || hasFailed || step.Never != nil && matchesResult(got, step.Never) {
			r.t.Errorf("%v\n got %v\nwant %v", step.Call, got, want)
			return
		}
	}

	for name, value := range got {
		r.saved.Store("$"+step.As+"."+name, value)
	}
}

func (r *conformanceRun) clientOptions(step conformanceStep) fields {
	switch {
	case step.Endpoints != nil:
	case r.test.Shared: // The calls for all keys can then share a request.
		step.Endpoints = []string{"n1"}
	default:
		step.Endpoints = []string{"n1", "n2", "n3"}
	}

	var endpoints []string
	for _, name := range step.Endpoints {
		if name == "dead" {
			endpoints = append(endpoints, r.proxy.cluster.url(9, ""))
		} else {
			endpoints = append(endpoints, r.url+"/"+name)
		}
	}

	options := fields{"endpoints": endpoints, "token": step.Token, "timeout_ms": cmp.Or(step.TimeoutMS, 30_000)}
	if step.Sharing != nil {
		options["sharing"] = *step.Sharing
	}
	if !r.proxy.hedged {
		options["hedging"] = false
	}
	if r.test.Hedged { // The call ends before its first attempt times out, so it must leave a frozen node.
		options["timeout_ms"], options["attempt_timeout_ms"] = 9900, 10_000
	}
	if r.proxy.network == "delay" {
		options["attempt_timeout_ms"] = 1000
	}
	return options
}

// substitute replaces the references to earlier results.
func (r *conformanceRun) substitute(f fields) fields {
	return mapStrings("", f, func(_, s string) any {
		reference := strings.TrimPrefix(s, ">")
		if value, ok := r.saved.Load(reference); ok {
			return strings.Replace(s, reference, fmt.Sprint(value), 1)
		}
		return s
	}).(fields)
}

// matchesResult reports whether got has all fields of want, and no error that want lacks.
func matchesResult(got, want any) bool {
	switch want := want.(type) {
	case fields:
		got, ok := got.(fields)
		if want["error"] == "any" {
			return got["message"] != nil // Only the errors of a client have a message.
		}

		for name := range want {
			ok = ok && matchesResult(got[name], want[name])
		}
		results, _ := got["results"].([]any)
		for _, result := range results {
			ok = ok && (want["results"] != nil || matchesResult(result, fields{}))
		}
		return ok && got["error"] == want["error"]
	case []any:
		got, _ := got.([]any)
		return slices.EqualFunc(got, want, matchesResult)
	case string:
		if bound, ok := strings.CutPrefix(want, ">"); ok {
			floor, err := strconv.ParseUint(bound, 10, 64)
			n, _ := strconv.ParseUint(fmt.Sprint(got), 10, 64)
			return err == nil && n > floor
		}
	}

	return fmt.Sprint(got) == fmt.Sprint(want)
}
