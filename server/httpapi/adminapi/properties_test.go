package adminapi

import (
	"testing"
	"time"
)

func TestBucketTTLAcceptsDays(t *testing.T) {
	if ttl, err := parseBucketTTL([]byte(`"90d"`)); err != nil || ttl != 90*24*time.Hour {
		t.Errorf("bucket with ttl 90d: got %v, %v", ttl, err)
	}
}
