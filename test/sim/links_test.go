package sim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"starling/client/admin"
	links "starling/server/link"
)

// These tests play single sequences of events on two linked sites. docs/design/links.md explains
// them.

func TestLinkCopiesAndFollows(t *testing.T) {
	first := Options{Nodes: 3}
	second := Options{Nodes: 2, Settings: []string{"STARLING_REPLICAS=2"}}
	withSitesOf(t, first, second, func(t *testing.T, a, b *site) {
		b.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "") // The stored names then differ.
		want := a.putKeys(300, "old")
		b.putKey(1, "from-b", "", "x")
		linkSites(a, b, "b")
		want["from-b"] = "x"
		wantValues(want, a, b)

		l := b.awaitLink("b", admin.LinkFollowing)
		if l.ComparedKeys < 250 || l.TotalKeys < 300 || len(l.Pullers) != 2 || l.Pullers[0] == l.Pullers[1] {
			t.Errorf("after the copy, the link is %+v", l)
		}

		a.putKey(2, "key-1", "", "new")
		b.deleteKey("key-2")
		b.putKey(2, "key-3", "?ttl=5s", "brief")
		awaitValues(map[string]string{"key-1": "new", "key-2": "", "key-3": "brief"}, a, b)
		awaitValues(map[string]string{"key-3": ""}, a, b)
		awaitPurge(a, b)

		time.Sleep(10 * time.Second)
		before := a.sentBytes.Load() + b.sentBytes.Load()
		time.Sleep(time.Minute)
		if idle := a.sentBytes.Load() + b.sentBytes.Load() - before; idle > 10<<10 {
			t.Errorf("an idle link sent %d bytes in a minute", idle)
		}
		if l := a.awaitLink("b", admin.LinkFollowing); l.LagSeconds > 1 ||
			l.LagKeys > 0 || time.Since(l.Through.Time) > 15*time.Second {
			t.Errorf("an idle link is %+v", l)
		}
	})
}

func TestLinkSendsEachValueOnce(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		sent := func() int64 { return a.sentBytes.Swap(0) + b.sentBytes.Swap(0) }
		sent()
		want := a.putKeys(100, strings.Repeat("a", 4000))
		awaitValues(want, b)
		time.Sleep(2 * time.Second)
		if sent() > 100*4400 {
			t.Error("new keys took more than a tenth in addition to their values")
		}

		// A concurrent write adds a sibling. The value that both sites have must not be sent with
		// it.
		b.awaitStatus(204, 1, "PUT", "/v1/buckets/b/keys/probe", "")
		if r := b.request(1, "PUT", "/v1/buckets/b/keys/key-0", "b", "X-Starling-Context", ""); r.Status != 204 {
			t.Fatal(r)
		}

		awaitValues(map[string]string{"key-0": want["key-0"] + " b"}, a, b)
		if n := sent(); n > 3500 {
			t.Errorf("a small sibling took %d bytes", n)
		}
	})
}

// A site is away for longer than the journals and the tombstones are kept.
func TestLinkCatchesUpAfterALongOutage(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		a.declare("b", `{"changes":"5s"}`)
		want := a.putKeys(100, strings.Repeat("v", 4000))
		linkSites(a, b, "b")
		setReachable(false, a, b)
		a.deleteKey("key-1")
		a.putKey(1, "key-2", "", "a")
		b.putKey(1, "key-2", "", "b")
		a.awaitStatus(204, 1, "PUT", "/v1/buckets/other/keys/k", "v")
		a.awaitStatus(204, 1, "DELETE", "/v1/buckets/other/keys/k", "")
		time.Sleep(2 * time.Minute)
		a.awaitBlocker("waits for site")
		if doc := must(a.convergence()); doc.Tombstones != 3 && doc.Tombstones != 1 {
			t.Errorf("%d tombstones remain, want only the one in the linked bucket", doc.Tombstones)
		}

		if l := b.awaitLink("b", admin.LinkDisconnected); l.LagSeconds < 115 {
			t.Errorf("during the outage, the link is %+v", l)
		}

		a.sentBytes.Store(0)
		setReachable(true, a, b)
		maps.Copy(want, map[string]string{"key-1": "", "key-2": "a b"})
		awaitValues(want, a, b)
		b.awaitLink("b", admin.LinkFollowing)
		if n := a.sentBytes.Load(); n < 100*30 || n > 100*400 {
			t.Errorf("catching up took %d bytes, want the versions of all keys but not their values", n)
		}

		awaitPurge(a, b)
		wantValues(want, a, b)
	})
}

// A fetch reads a value, which is then deleted and purged at both sites before the response
// arrives. The receiving site never had the value, so it must pull the tombstone before its consent
// counts.
func TestLinkRejectsACopyFromBeforeThePurge(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		for _, from := range []*site{a, b} {
			var isHeld atomic.Bool
			release := make(chan struct{})
			from.setIntercept(func(op string, body []byte) []byte {
				if bytes.Contains(body, []byte("doomed")) && isHeld.CompareAndSwap(false, true) {
					<-release
				}
				return body
			})

			from.putKey(1, "k", "?consistency=all", "doomed")
			from.await("the value to be fetched", func() error { return errorUnless(isHeld.Load()) })
			heldAt := time.Now()
			from.deleteKey("k")
			from.await("the tombstone to be counted", func() error {
				return errorUnless(must(from.convergence()).Tombstones > 0)
			})

			awaitPurge(a, b)
			close(release)
			if time.Since(heldAt) > 12*time.Second {
				t.Fatal("the purge took so long that the fetch may have timed out")
			}

			for range 50 {
				time.Sleep(20 * time.Millisecond)
				wantValues(map[string]string{"k": ""}, a, b)
			}
		}
	})
}

// The other site has never had the key, and cannot fetch its tombstone. A copy of the value could
// still be on its way there, so the absence of the key must not count as consent to the purge.
func TestLinkDoesNotPurgeAKeyThatTheOtherSiteLacks(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		var checks atomic.Int64
		a.setIntercept(func(string, []byte) []byte { return nil })

		b.setIntercept(func(op string, body []byte) []byte {
			if op == "check" {
				checks.Add(1)
			}
			return body
		})

		a.putKey(1, "k", "", "v")
		a.deleteKey("k")
		a.await("the purge to be proposed repeatedly", func() error { return errorUnless(checks.Load() >= 3) })
		if must(a.convergence()).Tombstones != 1 {
			t.Fatal("the tombstone was purged")
		}

		a.intercept.Store(nil)
		awaitPurge(a, b)
		wantValues(map[string]string{"k": ""}, a, b)
	})
}

func errorUnless(ok bool) error {
	if !ok {
		return errors.New("not yet")
	}
	return nil
}

// The other site purges, but its response is lost, so only this site keeps the tombstone.
func TestLinkRecoversFromAOneSidedPurge(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		var lost atomic.Int64
		lose := func(op string, body []byte) []byte {
			if op == "finish" && lost.Add(1) <= 3 {
				return nil
			}
			return body
		}

		b.setIntercept(lose)
		a.putKey(1, "k", "", "v")
		a.deleteKey("k")
		a.await("a response to be lost", func() error { return errorUnless(lost.Load() > 0) })
		awaitPurge(a, b)
		wantValues(map[string]string{"k": ""}, a, b)
	})
}

// A member that is down at the other site may hold a hint with the deleted value.
func TestLinkKeepsTombstonesWhileAMemberOfTheOtherSiteIsDown(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		a.putKey(1, "k", "", "v")
		awaitValues(map[string]string{"k": "v"}, b)
		b.Kill(3)
		a.deleteKey("k")
		awaitValues(map[string]string{"k": ""}, b)
		time.Sleep(10 * time.Second)
		a.awaitBlocker("n3")
		b.Start(3)
		awaitPurge(a, b)
		wantValues(map[string]string{"k": ""}, a, b)
	})
}

func TestLinkPrunesOnlyWhatBothSitesHaveSuperseded(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		actors := func(s *site) int {
			return len(must(s.admin.Explain(t.Context(), "b", "k")).Replicas[0].Vector)
		}
		linkSites(a, b, "b")
		a.putKey(1, "k", "", "first")
		awaitValues(map[string]string{"k": "first"}, b)
		setReachable(false, a, b)

		for range 9 { // Each crash retires an actor.
			a.Kill(1)
			a.Start(1)
			a.putKey(1, "k", "", "last")
		}

		time.Sleep(20 * time.Second)
		if actors(a) != 10 {
			t.Fatalf("the vector has %d entries while the other site holds the first value, want 10", actors(a))
		}

		setReachable(true, a, b)
		a.await("both sites to prune", func() error { return errorUnless(actors(a) == 1 && actors(b) == 1) })
		time.Sleep(10 * time.Second)
		wantValues(map[string]string{"k": "last"}, a, b)
		if actors(a)+actors(b) != 2 {
			t.Error("the pruned entries have returned")
		}
	})
}

func TestRetryAtTheOtherSite(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		for _, s := range []*site{a, b} {
			s.declare("hits", `{"conflicts":"counter"}`)
		}

		linkSites(a, b, "b")
		linkSites(a, b, "hits")
		setReachable(false, a, b)

		for _, s := range []*site{a, a, b, b} {
			put := s.request(1, "PUT", "/v1/buckets/b/keys/k", "v", "Idempotency-Key", "1")
			add := s.request(1, "POST", "/v1/buckets/hits/keys/k/add", `{"delta":1}`, "Idempotency-Key", "2")
			if put.Status/100 != 2 || add.Status/100 != 2 {
				t.Fatal(put, add)
			}
		}

		setReachable(true, a, b)
		for _, s := range []*site{a, b} {
			s.await("one increment from each site", func() error {
				return errorUnless(
					strings.TrimSpace(string(s.request(1, "GET", "/v1/buckets/hits/keys/k", "").Body)) == "2",
				)
			})
			s.await("both attempts of the put", func() error {
				return errorUnless(len(must(s.admin.Explain(t.Context(), "b", "k")).Replicas[0].Vector) == 2)
			})
		}
		wantValues(map[string]string{"k": "v"}, a, b)
	})
}

func TestDropEndsALink(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		want := a.putKeys(10, "v")
		linkSites(a, b, "b")
		a.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "")
		a.declareDefaults(1, "b")
		b.awaitLink("b", admin.LinkRejected)
		b.deleteKey("key-0")
		want["key-0"] = ""
		b.awaitBlocker("rejected")
		wantValues(want, b)
		wantValues(map[string]string{"key-1": ""}, a)

		// The new incarnation must not take the place of the old one.
		wantError(t, tryLink(a, b, "b"), "already has a different link")
		if err := b.admin.RemoveLink(t.Context(), "b"); err != nil {
			t.Fatal(err)
		}

		awaitPurge(b)
		linkSites(a, b, "b")
		wantValues(want, a, b)
	})
}

func TestUnlinkedBucketsCannotBeLinkedAgain(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		a.putKey(1, "k", "", "v")
		linkSites(a, b, "b")
		setReachable(false, a, b)
		a.deleteKey("k")
		a.awaitBlocker("disconnected")

		for _, s := range []*site{a, b} {
			if err := s.admin.RemoveLink(t.Context(), "b"); err != nil {
				t.Fatal(err)
			}
		}

		awaitPurge(a)
		setReachable(true, a, b)
		wantError(t, tryLink(a, b, "b"), "has had a link at both sites")
		wantValues(map[string]string{"k": "v"}, b)

		b.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "")
		b.declareDefaults(1, "b")
		linkSites(a, b, "b")
		wantValues(map[string]string{"k": ""}, a, b)
	})
}

// With one replica, a removed member takes keys with it that the cursors have already passed.
func TestLinkRestoresWhatASiteHasLost(t *testing.T) {
	withSitesOf(t, Options{Nodes: 3}, Options{Nodes: 3, Settings: []string{"STARLING_REPLICAS=1"}},
		func(t *testing.T, a, b *site) {
			linkSites(a, b, "b")
			want := a.putKeys(50, "v")
			awaitValues(want, b)
			time.Sleep(15 * time.Second) // All members then have the latest cursors.
			b.Kill(3)

			b.await("the member to be removed", func() error {
				return errorUnless(
					b.request(1, "POST", "/v1/cluster/remove", `{"node":"n3","force":true}`).Status == 202,
				)
			})
			awaitValues(want, b)
		})
}

func TestLinkSurvivesTheLossOfAnyNode(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		a.putKeys(400, "v")
		linkSites(a, b, "b")
		time.Sleep(40 * time.Second) // All members have then saved the cursors.
		a.sentBytes.Store(0)

		want := map[string]string{}
		for _, s := range []*site{a, b} {
			for i := 2; i <= 3; i++ {
				s.Kill(i)
				for k := range 12 {
					want[fmt.Sprint("k", k)] = fmt.Sprint(s.ip(i))
					a.putKey(1, fmt.Sprint("k", k), "", s.ip(i))
				}
				awaitValues(want, b)
				s.Start(i)
				s.reconnect()
			}
		}

		if l := b.awaitLink("b", admin.LinkFollowing); a.sentBytes.Load() > 20_000 {
			t.Errorf("the other site sent %d bytes, so a new puller did not use the cursor: %+v", a.sentBytes.Load(), l)
		}
	})
}

func TestLinkNeverSkipsAnObject(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		b.declare("b", `{"max_value_bytes":10,"max_siblings":1}`)
		linkSites(a, b, "b")
		a.putKey(1, "k", "", "beyond the bucket's limit")
		awaitValues(map[string]string{"k": "beyond the bucket's limit"}, b)

		a.setIntercept(func(_ string, body []byte) []byte {
			if bytes.Contains(body, []byte("future")) {
				body[5]++ // the format byte of the only object
			}
			return body
		})

		a.putKey(1, "k", "", "future")
		if l := b.awaitLink("b", admin.LinkBlocked); !strings.Contains(l.Error, "newer release") {
			t.Errorf("the link is %+v", l)
		}

		a.intercept.Store(nil)
		awaitValues(map[string]string{"k": "future"}, b)
	})
}

// The large values make the puller read one key at a time, so the slow site cannot compare all keys
// within one timeout.
func TestLinkAdvancesAtASlowSite(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 2, Settings: []string{"STARLING_REPLICAS=2"}},
		func(t *testing.T, a, b *site) {
			linkSites(a, b, "b")
			setReachable(false, a)
			want := map[string]string{}
			for i := range 300 {
				key := fmt.Sprint(i)
				value := "v"
				if i%100 == 99 {
					value = strings.Repeat("v", 600<<10)
				}
				a.putKey(1, key, "", value)
				want[key] = value
			}

			b.net.add(linkFaults{latency: distantDelay}, link{b.ip(1), b.ip(2)}, link{b.ip(2), b.ip(1)})
			setReachable(true, a)
			written := time.Now()
			b.poll(5*time.Second, "the link to catch up", func() error {
				l := must(b.admin.Links(t.Context()))[0]
				if l.State == admin.LinkBlocked {
					t.Fatalf("the link is blocked: %s", l.Error)
				}
				return errorUnless(l.Through.After(written))
			})

			b.net.heal()
			wantValues(want, b)
		})
}

func TestPausedLink(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		a.putKey(1, "old", "", "v")
		linkSites(a, b, "b")
		must(a.admin.PauseLink(t.Context(), "b", ""))
		b.awaitLink("b", admin.LinkPeerPaused)
		a.putKey(1, "from-a", "", "v")
		b.putKey(1, "from-b", "", "v")
		b.deleteKey("old")
		time.Sleep(10 * time.Second)
		b.awaitBlocker("paused")
		wantValues(map[string]string{"from-a": ""}, b)
		wantValues(map[string]string{"from-b": "", "old": "v"}, a)

		must(a.admin.ResumeLink(t.Context(), "b", ""))
		awaitValues(map[string]string{"from-a": "v", "from-b": "v", "old": ""}, a, b)
	})
}

// A site does not pull during its own pause, so it has to ask for the pause of the other site.
func TestResumeReportsTheCurrentPauseOfTheOtherSite(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		pause := func(s *site) {
			must(s.admin.PauseLink(t.Context(), "b", ""))
			time.Sleep(5 * time.Second) // The pullers stop.
		}
		resume := func(s *site, want admin.LinkState) {
			t.Helper()
			if l := must(s.admin.ResumeLink(t.Context(), "b", ""))[0]; l.State != want {
				t.Errorf("the resumed link is %s, want %s", l.State, want)
			}
		}

		a.putKey(1, "k", "", "v")
		linkSites(a, b, "b")
		pause(a)
		b.awaitLink("b", admin.LinkPeerPaused)
		pause(b)

		resume(a, admin.LinkPeerPaused)
		resume(b, admin.LinkFollowing)
	})
}

// Two of the pausing site's three URLs are dead, as after nodes have left. The other site tries all
// of them in turn, but must not report the link as down while one of them responds.
func TestPausedLinkWithDeadURLs(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		a.urls = append(a.urls, "http://"+clientIP+":1", "http://"+clientIP+":2")
		a.putKey(1, "k", "", "v")
		linkSites(a, b, "b")
		must(a.admin.PauseLink(t.Context(), "b", ""))
		b.awaitLink("b", admin.LinkPeerPaused)

		for range 90 {
			time.Sleep(time.Second)
			if l := must(b.admin.Links(t.Context()))[0]; l.State != admin.LinkPeerPaused {
				t.Fatalf("the link is %s: %s", l.State, l.Error)
			}
		}

		setReachable(false, a)
		b.awaitLink("b", admin.LinkDisconnected)
	})
}

func TestLinkIsRateLimited(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1, Settings: []string{"STARLING_LINK_BYTES_PER_SECOND=128KiB"}},
		func(t *testing.T, a, b *site) {
			want := a.putKeys(48, strings.Repeat("v", 64<<10))
			began := time.Now()
			linkSites(a, b, "b")
			wantValues(want, b)
			if time.Since(began) < 12*time.Second {
				t.Errorf("3 MiB were copied in %v", time.Since(began))
			}
		})
}

// Unfinished uploads occupy seven of the eight request slots of one site, which puts it under
// constant pressure.
func TestLinkYieldsToTheClientsOfBothSites(t *testing.T) {
	o := Options{Nodes: 1, Settings: []string{"STARLING_LINK_BYTES_PER_SECOND=4MiB", "STARLING_MAX_INFLIGHT=8"}}
	for _, busySite := range []string{"neither", "sender", "receiver"} {
		withSitesOf(t, o, o, func(t *testing.T, a, b *site) {
			for k := range 20 {
				a.putKey(1, fmt.Sprint(k), "", strings.Repeat("v", 250<<10))
			}

			busy := map[string]*site{"sender": a, "receiver": b}[busySite]
			for i := 0; busy != nil && i < 7; i++ {
				body, upload := io.Pipe()
				defer upload.CloseWithError(io.ErrUnexpectedEOF)
				go func() {
					resp, err := busy.http.Do(must(http.NewRequest("PUT",
						busy.URL(1)+"/v1/buckets/other/keys/k", body)))
					if err == nil {
						_ = resp.Body.Close()
					}
				}()
			}

			began := time.Now()
			linkSites(a, b, "b")
			if elapsed := time.Since(began); (elapsed > 5*time.Second) != (busy != nil) {
				t.Errorf("busy site: %s: the copy took %v of virtual time", busySite, elapsed)
			}
		})
	}
}

// Under this memory limit, a node serves only four change streams to clients.
func TestLinksAndClientsDoNotCompeteForStreams(t *testing.T) {
	o := Options{Nodes: 1, Settings: []string{"STARLING_MEMORY_LIMIT=256MiB"}}
	withSitesOf(t, o, o, func(t *testing.T, a, b *site) {
		for n := range links.MaxLinks - 1 {
			if err := tryLink(a, b, fmt.Sprint("b", n)); err != nil {
				t.Fatal(err)
			}
		}

		for n := range links.MaxLinks - 1 {
			b.awaitLink(fmt.Sprint("b", n), admin.LinkFollowing)
		}

		for _, want := range []int{200, 200, 200, 200, 503} {
			resp := must(a.http.Get(a.URL(1) + "/v1/buckets/b0/changes"))
			defer resp.Body.Close()
			if resp.StatusCode != want {
				t.Fatalf("a client's stream has the status %d, want %d", resp.StatusCode, want)
			}
		}

		linkSites(a, b, "b")
		awaitValues(a.putKeys(5, "v"), b)
	})
}

// The progress that a node has saved is old when the node returns, although others have pulled.
func TestReturningNodeReportsNoLinkLag(t *testing.T) {
	withSites(t, func(t *testing.T, a, b *site) {
		linkSites(a, b, "b")
		awaitValues(a.putKeys(10, "v"), b)
		time.Sleep(time.Minute)

		b.Stop(1)
		time.Sleep(2 * time.Minute)
		b.Start(1)

		for range 30 {
			if health := b.request(1, "GET", "/v1/health", ""); strings.Contains(string(health.Body), "LinkLagging") {
				t.Fatalf("n1 reports %s", health.Body)
			}
			time.Sleep(time.Second)
		}
	})
}
