package httpapi

import (
	"testing"
	"time"

	"starling/server/httpapi/internal/wire"
	"starling/store/datatype"
)

func TestDurationsAcceptDays(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	f := serve(t, func(o *Options) { o.Now, o.MaxTimeout = func() time.Time { return now }, 2*day })
	wantExpiry := func(path string, ttl time.Duration) {
		t.Helper()
		a := f.do("GET", path, "")
		a.want(200)
		if got, want := a.header.Get(hExpires), wire.TimeOf(now.Add(ttl).UnixMilli()).String(); got != want {
			t.Errorf("%s expires at %s, want %s", path, got, want)
		}
	}

	f.do("PUT", testKey+"?ttl=30d&timeout=1d", "v").want(204)
	wantExpiry(testKey, 30*day)
	f.do("PUT", testKey+"?ttl=1d12h", "v").want(204)
	wantExpiry(testKey, 36*time.Hour)

	f.do("PUT", testKey+"?ttl=3651d", "v").wantProblem(400, "bad-parameter", "from 1ms to 3650d")
	f.do("GET", testKey+"?timeout=3d", "").wantProblem(400, "bad-parameter", "from 1ms to 2d")

	op := opDocument{TTL: new("7d")}
	if r, p := op.expiryRequest(datatype.Siblings); p != nil || r.ttl != 7*day {
		t.Errorf("batch operation with ttl 7d: got %v, %v", r.ttl, p)
	}
}
