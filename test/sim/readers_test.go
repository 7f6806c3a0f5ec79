package sim

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"starling/lab/clients"
	"starling/lab/fault"
	"starling/lab/oracle"
	"starling/lab/scenario"
)

// The stream of a leaving node must send the cursor that records the final end of the node's
// journal before the node exits. With two replicas a cursor has no spare journal, so any older
// cursor expires.
func TestReaderOfALeavingNodeKeepsItsCursor(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		const feed = "/v1/buckets/b/changes?since="
		c.awaitStatus(200, 1, "PUT", "/v1/buckets/b", `{"changes":"1h"}`)
		open := func(i int, since string) *http.Response {
			resp, err := c.http.Get(c.URL(i) + feed + since)
			if err != nil {
				t.Fatal(err)
			}
			return resp
		}

		stream := open(1, "now")
		defer stream.Body.Close()

		time.Sleep(8500 * time.Millisecond) // No periodic checkpoint then falls into the last seconds of n1.
		c.awaitStatus(202, 1, "POST", "/v1/cluster/leave", `{"node":"n1"}`)
		var last struct{ Cursor string }
		for events := json.NewDecoder(stream.Body); events.Decode(&last) == nil; {
		}

		<-c.member(1).done
		resumed := open(2, last.Cursor)
		_ = resumed.Body.Close()
		if resumed.StatusCode != http.StatusOK {
			t.Errorf("resuming from the last cursor: got status %d, want 200", resumed.StatusCode)
		}
	}, "STARLING_REPLICAS=2", "STARLING_PARTITIONS=8")
}

// declareBuckets sets the properties of the buckets that a scenario uses.
func (r *run) declareBuckets(s scenario.Scenario) {
	modes := map[string]string{
		scenario.Counters:  "counter",
		scenario.Maps:      "map",
		scenario.Registers: "linearizable",
		scenario.Redis:     "redis",
		scenario.Scripts:   "linearizable",
		scenario.Accounts:  "linearizable",
		scenario.Orders:    "linearizable",
		scenario.Anchors:   "linearizable",
		scenario.Pairs:     "linearizable",
		scenario.Notes:     "siblings",
	}

	buckets := []string{scenario.Counters}
	if s.HasMaps() {
		buckets = append(buckets, scenario.Maps)
	}
	if s.Pipelines > 0 {
		buckets = append(buckets, scenario.Redis)
	}
	if s.Scripts > 0 {
		buckets = append(buckets, scenario.Scripts)
	}
	if s.Transactions > 0 {
		buckets = append(buckets, scenario.Accounts, scenario.Orders)
	}
	if s.Backups > 0 {
		buckets = append(buckets, scenario.Anchors, scenario.Pairs, scenario.Notes)
	}
	if s.Registers > 0 {
		buckets = append(buckets, scenario.Registers)
	}

	if s.HasIndexes() && s.Link == nil { // setUpSites declares the bucket at all sites.
		buckets = append(buckets, scenario.Documents)
	}

	for i := range s.Shoppers {
		modes[shopperBucket(i)] = "map"
		buckets = append(buckets, shopperBucket(i))
	}

	for _, reader := range s.Readers {
		if !slices.Contains(buckets, reader.Bucket) {
			buckets = append(buckets, reader.Bucket)
		}
	}

	delimited := s.DelimitedBuckets()
	for _, bucket := range slices.Concat(delimited, s.QuotaBuckets()) {
		if !slices.Contains(buckets, bucket) {
			buckets = append(buckets, bucket)
		}
	}

	for _, bucket := range buckets {
		properties := map[string]any{}
		maps.Copy(properties, indexedProperties(s, bucket))
		if modes[bucket] != "" {
			properties["conflicts"] = modes[bucket]
		}
		if s.HasFeed(bucket) {
			properties["changes"] = "24h"
		}
		if slices.Contains(delimited, bucket) {
			properties["partition_delimiter"] = s.Delimiter
		}
		if slices.Contains(s.QuotaBuckets(), bucket) {
			properties["max_bytes"] = s.Quota
		}

		body, _ := json.Marshal(properties) // Marshaling strings cannot fail.
		r.eventually("a bucket is declared", r.adminRequest("PUT", "/v1/buckets/"+bucket, string(body)))
	}

	for _, bucket := range delimited {
		r.learnStoredName(bucket, s.Delimiter)
	}
}

// startReaders starts the scenario's readers of change feeds. The returned function stops them. If
// the cluster has healed, it first lets them catch up, and their mirrors must then equal the
// buckets. It must be called before the final reads, which could repair a key and so cause another
// journal entry.
func (r *run) startReaders() (finish func(isHealed bool)) {
	ctx, cancel := context.WithCancel(r.t.Context())
	var followers []*clients.Follower
	var running sync.WaitGroup
	for _, site := range r.sites() {
		for i := range site.s.Readers {
			f := r.ledger.NewFollower(site.s, site.site, i)
			followers = append(followers, f)
			running.Go(func() { f.Run(ctx, site.anyNodeInHistory) })
		}
	}

	return func(isHealed bool) {
		isFinal := isHealed && r.awaitReaders(followers)
		cancel()
		running.Wait()
		for _, f := range followers {
			if isFinal {
				f.MarkFinal()
			}
		}
		r.countMirrors()
	}
}

// awaitReaders reports whether all readers have caught up with the healed cluster.
func (r *run) awaitReaders(followers []*clients.Follower) bool {
	healedAt := r.now()
	for _, f := range followers {
		f.StayConnected()
	}

	caughtUp := func() (err error) {
		for _, f := range followers {
			err = errors.Join(err, f.CheckCaughtUp(healedAt))
		}
		return err
	}
	if !r.eventually("the readers have caught up", caughtUp) {
		return false
	}

	// The oracle reports the values that remain. A clock that was ahead has postponed their expiry.
	deadline := healedAt + r.ledger.History.Skew + maxExpiryDelay
	for r.now() < deadline && slices.ContainsFunc(followers, (*clients.Follower).HasExpiringValues) {
		time.Sleep(time.Second)
	}

	return true
}

// maxExpiryDelay is how long a value with a TTL may stay in a mirror after the cluster has healed.
// It covers the longest TTL, and the delay of the timer that reports the expiry.
const maxExpiryDelay = 10 * time.Second

// incidentEffects holds the effect of each fault that can do more than delay a reader.
var incidentEffects = map[fault.Kind]oracle.Effect{
	fault.Leave: oracle.Departure, fault.Flip: oracle.Damage, fault.Rot: oracle.Rebuild,
	fault.LoseLog: oracle.Loss, fault.CutLog: oracle.Loss, fault.Rollback: oracle.Loss,
	fault.BadReads: oracle.Rebuild, fault.BadSector: oracle.Loss,
	fault.Wipe: oracle.Loss, fault.Replace: oracle.Loss, fault.Remove: oracle.Loss,
}

// recordIncident counts a fault that was injected and has just ended, and adds it to the history.
func (r *run) recordIncident(kind fault.Kind, began time.Duration) {
	r.Count(string(kind), 1)
	if kind != fault.Join && kind != fault.Drop { // These never excuse an expired cursor.
		r.ledger.AddIncident(oracle.Incident{Effect: incidentEffects[kind], Began: began, Ended: r.now(), Site: r.site})
	}
}

// countMirrors counts the mirrors by how they ended, and by the faults that their cursors survived.
func (r *run) countMirrors() {
	h := r.ledger.History
	for _, m := range h.Mirrors {
		if m.Expiry != "" {
			r.Count("mirrors expired as "+h.ExpiryCause(m), 1)
		}
		if !m.IsFinal {
			continue
		}

		r.Count("mirrors compared", 1)
		for effect, description := range map[oracle.Effect]string{
			oracle.Departure: "a leave",
			oracle.Loss:      "a lost journal",
			oracle.Damage:    "a damaged table",
		} {
			if slices.ContainsFunc(h.Incidents, func(x oracle.Incident) bool {
				return x.Site == m.Site && x.Effect == effect && m.Started < x.Began
			}) {
				r.Count("mirrors kept through "+description, 1)
			}
		}
	}
}
