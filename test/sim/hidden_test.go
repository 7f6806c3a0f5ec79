package sim

import (
	"fmt"
	"testing"
	"time"

	"starling/ring"
)

// A put that loses to a concurrent delete at the other site must be purged at both sites without
// any request.
func TestHiddenValuesArePurged(t *testing.T) {
	// The simulated clock starts at midnight, so the daily scan reaches partition 1 of 256 after
	// 11.25 minutes.
	const partitions, scanned = 256, 1
	slow := "STARLING_ANTIENTROPY_INTERVAL=10s"
	first := Options{Nodes: 2, Settings: []string{slow, fmt.Sprint("STARLING_PARTITIONS=", partitions)}}
	withSitesOf(t, first, Options{Nodes: 1, Settings: []string{slow}}, func(t *testing.T, a, b *site) {
		scanTime := time.Now().Add(11 * time.Minute)
		scannedKeys := func(bucket, prefix string, n int) (keys []string) {
			for i := 0; len(keys) < n; i++ {
				if key := fmt.Sprint(prefix, i); ring.Partition(bucket, key, partitions) == scanned {
					keys = append(keys, key)
				}
			}
			return keys
		}

		modes := []string{"map", "lww", "redis"}
		for _, mode := range modes {
			hideValue(a, b, mode, scannedKeys(mode, "hidden", 1)[0])
		}

		// These keys fill the scan's first page.
		live := scannedKeys("lww", "a", 256)
		for _, key := range live {
			a.awaitStatus(204, 1, "PUT", "/v1/buckets/lww/keys/"+key, "live")
		}

		time.Sleep(time.Until(scanTime))
		for _, mode := range modes {
			awaitPurgeOfKey(mode, scannedKeys(mode, "hidden", 1)[0], a, b)
		}
		a.awaitStatus(200, 1, "GET", "/v1/buckets/lww/keys/"+live[0], "")
	})
}

// No listing shows a key with a hidden value, yet a delete by prefix must erase it.
func TestDeleteByPrefixErasesHiddenValues(t *testing.T) {
	withSitesOf(t, Options{Nodes: 1}, Options{Nodes: 1}, func(t *testing.T, a, b *site) {
		for _, mode := range []string{"map", "lww", "redis"} {
			hideValue(a, b, mode, "ada")
			must(b.api.DeletePrefix(t.Context(), mode, "ada", nil))
			awaitPurgeOfKey(mode, "ada", a, b)
		}
	})
}

// hideValue links a bucket that is named after its mode, and lets a put of key at b lose to a
// concurrent delete at a. The key then reads as absent, but the put's sibling still holds the data
// and prevents the purge.
func hideValue(a, b *site, mode, key string) {
	path := "/v1/buckets/" + mode + "/keys/" + key
	a.declare(mode, fmt.Sprintf(`{"conflicts":%q}`, mode))
	b.declare(mode, fmt.Sprintf(`{"conflicts":%q}`, mode))
	a.awaitStatus(204, 1, "PUT", path, `{"address":"secret","phone":1}`)
	linkSites(a, b, mode)
	setReachable(false, a, b)
	b.awaitStatus(204, 1, "PUT", path, `{"address":"secret"}`)
	time.Sleep(time.Second) // The delete must have the later timestamp.
	a.awaitStatus(204, 1, "DELETE", path, "")
	setReachable(true, a, b)
	b.await("the delete to arrive", func() error { return errorUnless(b.request(1, "GET", path, "").Status == 404) })
}

// awaitPurgeOfKey waits until no replica at any of the sites has a record of the key.
func awaitPurgeOfKey(bucket, key string, sites ...*site) {
	for _, s := range sites {
		s.await("the purge in bucket "+bucket, func() error {
			for _, r := range must(s.admin.Explain(s.t.Context(), bucket, key)).Replicas {
				if len(r.Vector) > 0 {
					return fmt.Errorf("a replica has the version vector %v", r.Vector)
				}
			}
			return nil
		})
	}
}
