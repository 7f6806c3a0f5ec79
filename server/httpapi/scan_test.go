package httpapi

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/internal/certs"
	"starling/server/httpapi/internal/problem"
	"starling/store/bucket"
)

// scanAll follows the cursors of a scan, and returns its keys in byte order.
func scanAll(t *testing.T, get func(target string) *answer, query string) (keys []string) {
	t.Helper()
	for last := (client.ScanProgress{}); !last.Complete; {
		var doc client.ScanDocument
		get("/v1/buckets/b/scan?" + query + "&cursor=" + last.Cursor).want(200).decode(&doc)
		if doc.Progress < last.Progress || doc.Complete != (doc.Cursor == "") {
			t.Fatalf("the progress %+v follows %+v", doc.ScanProgress, last)
		}

		for _, k := range doc.Keys {
			keys = append(keys, k.Key)
		}
		last = doc.ScanProgress
	}

	slices.Sort(keys)
	return keys
}

func TestScanSegmentsCoverEachKeyOnce(t *testing.T) {
	f, _ := serveLists(t, manyKeys(60))
	get := func(target string) *answer { return f.list(target, "") }

	var got []string
	for segment := range 3 {
		got = append(got, scanAll(t, get, fmt.Sprintf("limit=7&values=true&segments=3&segment=%d", segment))...)
	}

	slices.Sort(got)
	if want := scanAll(t, get, ""); len(want) != 60 || !slices.Equal(got, want) {
		t.Errorf("the segments have the keys %q, and the whole bucket has %q", got, want)
	}
}

func TestScanRejectsBadParameters(t *testing.T) {
	f, _ := serveLists(t, manyKeys(60))

	var first client.ScanDocument
	f.list("/v1/buckets/b/scan?limit=5", "").want(200).decode(&first)
	cursor := "cursor=" + first.Cursor

	for query, want := range map[string]string{
		"segment=1":                      "needs segments=2",
		"segment=4&segments=4":           "needs segments=5",
		"segments=3":                     "requires segment",
		"segments=0":                     "from 1 to 65536",
		"after=k":                        "Unknown parameter",
		"cursor=key-00005":               "earlier response",
		cursor + "A":                     "earlier response",
		cursor + "&prefix=k":             "other parameters",
		cursor + "&segments=2&segment=0": "other parameters",
	} {
		f.list("/v1/buckets/b/scan?"+query, "").wantProblem(400, problem.KindParameter.Slug, want)
	}

	// Another cluster may have another number of partitions. See aerospike/aerospike-client-c#2.
	other, _ := serveLists(t, manyKeys(60))
	m := other.cluster.Map()
	m.Settings.Cluster[0]++
	other.cluster.set(t, m)
	other.list("/v1/buckets/b/scan?"+cursor, "").wantProblem(400, problem.KindParameter.Slug, "another cluster")

	// The same key has another partition under a new stored name.
	f.declare("b", bucket.Properties{PartitionDelimiter: "-"})
	f.list("/v1/buckets/b/scan?"+cursor, "").wantProblem(400, problem.KindParameter.Slug, "has been dropped")
}

func TestScanIsFilteredByGrants(t *testing.T) {
	store := &sortedKeys{strings.Fields("a1 a2 a3 b1 d d1 e1"), func() {}}
	s := secure(t, certs.Require, func(o *Options) { o.Lists = store })
	alice := s.user("alice", time.Hour, "list b/a", "list b/d", "read b/d")
	get := func(target string) *answer { return s.ask("GET", target, "", alice) }

	for query, want := range map[string]string{"limit=2": "a1 a2 a3 d d1", "values=true": "d d1"} {
		if got := strings.Join(scanAll(t, get, query), " "); got != want {
			t.Errorf("%s: got the keys %q, want %q", query, got, want)
		}
	}
	get("/v1/buckets/b/scan?prefix=e").wantProblem(403, "forbidden", "list")
}
