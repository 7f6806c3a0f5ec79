package importer

import (
	"testing"
	"time"

	"starling/client"
	"starling/tools/importer/source"
)

// A command such as INCR renews only an expiry that comes from the bucket. If an imported counter
// got the bucket's TTL as its own, it would expire however busy it is.
func TestRedisKeyInheritsTheTTLOfItsBucket(t *testing.T) {
	const day = 24 * time.Hour

	for _, c := range []struct {
		mode      string
		ttl, want time.Duration
	}{
		{"linearizable", day, 0},
		{"redis", day, 0},
		{"redis", time.Hour, time.Hour},
		{"lww", day, day},
	} {
		bucket := &target{properties: client.BucketProperties{TTL: day}}
		bucket.Mode = c.mode

		record := &source.Record{Key: "visits", TTL: c.ttl, Values: []source.Value{{Data: []byte("7")}}}
		if ops := bucket.plan(record, client.Value{}, time.Now()); len(ops) != 1 || ops[0].TTL != c.want {
			t.Errorf("in mode %s, a TTL of %v is written as %+v, want a TTL of %v", c.mode, c.ttl, ops, c.want)
		}
	}
}

// Skipping the value would make the import drop every remaining key.
func TestQuotaStopsTheImport(t *testing.T) {
	err := &client.Problem{Status: 422, Type: "/problems/quota-exceeded"}
	if note := rejectionNote(client.Op{}, err); note != (source.Note{}) {
		t.Errorf("the value is skipped with the note %+v", note)
	}
}
