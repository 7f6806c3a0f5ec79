package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"sync"
	"testing"
	"time"

	"starling/client/admin"
	"starling/internal/skiptest"
	"starling/tools/check/clients"
	"starling/tools/check/oracle"
	"starling/tools/check/scenario"
	"starling/tools/fault"
)

// This file plays the scenarios that have two linked sites.

func TestSitesOnStandardRuntime(t *testing.T) {
	skiptest.Slow(t)

	s, err := scenario.Parse(`
		nodes 2
		for 3s
		keys 1s
		client careful strict a every 120ms
		client edit strict maps every 250ms
		documents 4 lww
		writer strict every 250ms
		querier every 500ms
		operator at 1s backup
		operator at 2s delete-prefix k0
		operator at 2s undelete
		link from 0s journal 2s
		link at 1s for 20s cut
		site 2
		nodes 1
		client own strict a every 120ms
		client trim strict maps every 250ms
		at 2s for 500ms crash n1`)
	if err != nil {
		t.Fatal(err)
	}

	simulate(t, s, io.Discard, func(r *run) {
		r.runScenario(s)
		r.end()
		if result := r.Result(); len(result.Violations) > 0 || result.Counts["keys compared between sites"] < 5 {
			t.Errorf("the scenario's result is %+v, want no violations and at least 5 compared keys", result)
		}
	})
}

// linkedBuckets returns the buckets that a scenario links.
func linkedBuckets(s scenario.Scenario) []string { return append(s.LinkedBuckets(), clients.Ballast) }

// sites returns the first site, which is r, and the second site if there is one.
func (r *run) sites() []*run {
	if r.second == nil {
		return []*run{r}
	}
	return []*run{r, r.second}
}

// locate returns the site of a node that is numbered as in the history, and its number within that
// site.
func (r *run) locate(node int) (*run, int) {
	return r.sites()[node/clients.SiteStride], node % clients.SiteStride
}

// anyNodeInHistory is like anyNode, but numbers the node as in the history.
func (r *run) anyNodeInHistory() int { return r.nodeBase + r.anyNode() }

// crossLinks returns the links from every node of one site to every node of another.
func crossLinks(from, to *run) (links []link) {
	for i := 1; i <= scenario.MaxNodes; i++ {
		for j := 1; j <= scenario.MaxNodes; j++ {
			links = append(links, link{from.ip(i), to.ip(j)})
		}
	}
	return links
}

// setUpSites puts the sites 80 ms apart, and declares their buckets.
func (r *run) setUpSites(s scenario.Scenario) {
	r.net.add(linkFaults{latency: distantDelay}, append(crossLinks(r, r.second), crossLinks(r.second, r)...)...)
	for _, site := range r.sites() {
		for _, bucket := range linkedBuckets(s) {
			properties := map[string]any{"changes": s.Link.Journal.String()}
			maps.Copy(properties, indexedProperties(s, bucket))
			if mode, ok := map[string]string{scenario.Counters: "counter", scenario.Maps: "map"}[bucket]; ok {
				properties["conflicts"] = mode
			}
			if s.Delimiter != "" && bucket != clients.Ballast {
				properties["partition_delimiter"] = s.Delimiter
			}

			body := string(must(json.Marshal(properties)))
			site.eventually("a bucket is declared", site.adminRequest("PUT",
				"/v1/buckets/"+bucket+"?confirm="+bucket, body))
		}
	}

	if s.Link.From == 0 {
		r.addLinks(s)
	}
}

// addLinks links the scenario's buckets. It retries until the faults that prevent this have ended.
func (r *run) addLinks(s scenario.Scenario) {
	// The URLs also cover the nodes that may join, because all of the initial nodes may leave.
	urls := func(site *run, s scenario.Scenario) (list []string) {
		for i := 1; i <= s.Nodes+s.Count(fault.Join); i++ {
			list = append(list, site.URL(i))
		}
		return list
	}

	post := func(site *run, path string, fields map[string]any, into any) error {
		a := site.requestWithin(admin.LinkTimeout, site.anyNode(), "POST", path, string(must(json.Marshal(fields))))
		if a.Status != http.StatusOK {
			return fmt.Errorf("POST %s: %d %s", path, a.Status, a.Body)
		}
		return json.Unmarshal(a.Body, into)
	}

	for _, bucket := range linkedBuckets(s) {
		var doc admin.InvitationDocument
		r.eventuallyWithin(3*healTime, "an invitation is issued", func() error {
			return post(r, "/v1/links/"+bucket+"/invite", map[string]any{"urls": urls(r, s)}, &doc)
		})
		r.eventuallyWithin(3*healTime, "an invitation is accepted", func() error {
			return post(r.second, "/v1/links/"+bucket+"/accept",
				map[string]any{"invitation": doc.Invitation, "urls": urls(r.second, s.SecondSite())}, new(admin.Link))
		})
	}
}

// runSites is runScenario for two linked sites.
func (r *run) runSites(s scenario.Scenario) {
	r.second.s = s.SecondSite()
	r.openLedger(s)
	var all sync.WaitGroup
	end := r.now() + s.For
	finishReaders := r.startReaders()
	documents := r.startDocumentClients(&all, end)

	for _, site := range r.sites() {
		all.Go(func() { site.callBallastKeys(oracle.Put, oracle.Strict, site.anyNode) })
		for _, u := range site.s.Users() {
			all.Go(func() { r.ledger.RunUser(r.t.Context(), u, end, site.anyNodeInHistory) })
		}
		site.startListers(&all, end)
		site.startFaults(&all)
	}

	if s.Link.From > 0 {
		all.Go(func() {
			time.Sleep(s.Link.From)
			r.addLinks(s)
			r.ledger.History.LinkedAt = r.now()
			r.Count("links added during the run", 1)
		})
	}

	for _, f := range s.Link.Faults {
		all.Go(func() {
			time.Sleep(f.At)
			r.injectLinkFault(f)
		})
	}

	all.Wait()
	r.awaitLastWrites()
	isHealed := r.awaitSites()
	finishReaders(isHealed)
	if isHealed {
		r.compareQueriesWithScans(documents)
		r.readAllSites()
		r.repeatOldWrites()
	}
	r.Report(r.ledger.History.Check()...)
	r.Report(documents.Check()...)
}

// injectLinkFault injects f, and returns when the fault has ended.
func (r *run) injectLinkFault(f scenario.LinkFault) {
	r.Notef("%v", f)
	defer r.Notef("over: %v", f)

	r.Count("link "+string(f.Kind), 1)
	if f.For > r.s.Link.Journal && f.Kind != scenario.LinkLossy && f.Kind != scenario.LinkStall {
		r.Count("link outages longer than the journal", 1)
	}

	links := crossLinks(r, r.second)
	if f.Kind != scenario.LinkMute {
		links = append(links, crossLinks(r.second, r)...)
	}

	apply := func(by int) {
		switch f.Kind {
		case scenario.LinkCut, scenario.LinkMute:
			r.net.add(linkFaults{cut: by}, links...)
		case scenario.LinkLossy:
			r.net.add(linkFaults{lossy: by}, links...)
		case scenario.LinkStall:
			r.net.add(linkFaults{stalling: by}, links...)
		case scenario.LinkPause:
			r.second.postToLinks(map[int]string{+1: "pause", -1: "resume"}[by], linkedBuckets(r.s))
		}
	}

	apply(+1)
	time.Sleep(f.For)
	apply(-1)

	// A restore waits for the link, so it cannot leave a failed attempt to resume to awaitSites.
	if f.Kind == scenario.LinkPause && r.backupTarget != "" {
		r.eventuallyWithin(3*healTime, "the link of the maps is resumed", r.second.resumeMapsEverywhere)
	}
}

// resumeMapsEverywhere resumes the link of the maps at every node, because a pause that has failed
// may be known only to a node that was cut off.
func (r *run) resumeMapsEverywhere() error {
	for _, i := range r.remainingNodes() {
		a := r.requestWithin(scenario.RetryWindow, i, "POST", "/v1/links/"+scenario.Maps+"/resume", "")
		if a.Status/100 != 2 {
			return fmt.Errorf("n%d answers %v", i, a)
		}
	}
	return nil
}

// postToLinks makes one attempt to pause or resume the links of the given buckets.
func (r *run) postToLinks(action string, buckets []string) {
	for _, bucket := range buckets {
		// awaitSites resumes any link that stays paused.
		_ = r.adminRequest("POST", "/v1/links/"+bucket+"/"+action, "")()
	}
}

// awaitSites waits until both sites have healed, have pulled everything from each other, and have
// purged all tombstones. It reads no key, because a read could repair the key and so hide a change
// that a link has missed.
func (r *run) awaitSites() bool {
	for _, site := range r.sites() {
		if site.s.Count(fault.Rot, fault.BadReads) > 0 {
			site.eventually("every damaged key is repaired", site.checkCorruptKeysRepaired)
		}
	}

	// A site that pulls a key may create a new version of it by merging, so the links must catch up
	// twice.
	for range 2 {
		since := time.Now().Add(clockError)
		if !r.eventually("the links have caught up", func() error {
			return errors.Join(r.checkCaughtUp(since, linkedBuckets(r.s)),
				r.second.checkCaughtUp(since, linkedBuckets(r.s)))
		}) ||
			!r.eventually("both sites have healed", func() error {
				return errors.Join(r.checkHealed(), r.second.checkHealed())
			}) {
			return false
		}
	}

	return true
}

// clockError is how far the agreed time of a site may be from the true time once its faults have
// ended.
const clockError = 3 * time.Second

// checkCaughtUp returns nil once the site has pulled all that the other site wrote before the given
// time.
func (r *run) checkCaughtUp(since time.Time, buckets []string) error {
	var doc admin.LinksDocument
	if err := r.getJSON(r.anyNode(), "/v1/links", &doc); err != nil || len(doc.Links) != len(buckets) {
		return fmt.Errorf("the links are %+v (error: %v)", doc.Links, err)
	}

	for _, l := range doc.Links {
		if l.State == admin.LinkPaused {
			r.postToLinks("resume", []string{l.Bucket})
		}
		if l.State != admin.LinkFollowing || l.Through.Before(since) || time.Until(l.Through.Time) > clockError {
			return fmt.Errorf("a link of n%d is %+v", r.nodeBase+1, l)
		}
	}

	return nil
}

// readAllSites reads every key from each of its owners at both sites.
func (r *run) readAllSites() {
	for _, key := range r.ledger.Keys() {
		sites := r.sites()
		if key[0] == scenario.Scratch {
			sites = sites[:1]
		} else {
			r.Count("keys compared between sites", 1)
		}

		for _, site := range sites {
			if !site.readOwners(key) {
				return
			}
		}
	}

	for _, site := range r.sites() {
		for _, i := range site.remainingNodes() {
			families, _ := site.member(i).node.Metrics().Gather() // A failure only lowers the count.
			for _, f := range families {
				if f.GetName() == "starling_purge_keys_total" {
					for _, m := range f.Metric {
						r.Count("keys purged or pruned at a linked site", int(m.Counter.GetValue()))
					}
				}
			}
		}
	}
}

// readOwners makes the final reads of a key at this site, and reports whether they have succeeded.
//
// If a flipped bit has destroyed the only replica of the key, readOwners accepts the loss, as
// docs/runbooks/KeysLost.md advises. The oracle makes no allowance for that, so it still reports
// the loss of an acknowledged write.
func (r *run) readOwners(key [2]string) bool {
	return r.eventually("the owners of a key agree and answer", func() error {
		ctx, cancel := context.WithTimeout(r.t.Context(), healTime)
		defer cancel()

		err := r.ledger.ReadOwners(ctx, key, r.anyNodeInHistory(), min(3, len(r.remainingNodes())))
		if lost, ok := errors.AsType[*clients.OnlyReplicaError](err); ok && r.faultStates[lost.Node].flipped.Load() {
			r.Notef("the operator accepts the loss of %v", lost)
			return errors.Join(err, r.adminRequest("POST", "/v1/cluster/accept-loss", "")())
		}
		return err
	})
}
