package httpapi

import (
	"fmt"
	"testing"
	"time"

	"starling/server/httpapi/internal/wire"
	"starling/store/bucket"
	"starling/store/datatype"
)

func TestAttemptWindow(t *testing.T) {
	const nowMS = 1_800_000_000_000
	f := serve(t, func(o *Options) { o.Now = func() time.Time { return time.UnixMilli(nowMS) } })
	attempt := func(ageMS int64) string { return fmt.Sprintf("%s: sent=%d, window=50, hedge", hAttempt, nowMS-ageMS) }

	for _, ageMS := range []int64{50, 30 * 60 * 1000, -3000} {
		res := f.do("PUT", testKey, "late", attempt(ageMS), "Idempotency-Key: k")
		res.wantProblem(409, "attempt-refused", wire.TimeHeader)

		if got := res.header.Get(wire.TimeHeader); got != fmt.Sprint(nowMS) {
			t.Errorf("%s is %q, want %d", wire.TimeHeader, got, nowMS)
		}
	}
	f.do("GET", testKey, "").want(404)

	// A time from a clock that is slightly ahead does not extend the window.
	for ageMS, left := range map[int64]time.Duration{40: 10 * time.Millisecond, -1000: 50 * time.Millisecond} {
		f.do("PUT", testKey, "v", attempt(ageMS), "Idempotency-Key: k").want(204)

		if put := f.kv.lastPut(); !put.IsHedge || put.WindowEnd.IsZero() || time.Until(put.WindowEnd) > left {
			t.Errorf("at an age of %d ms, the put is %+v", ageMS, put)
		}
	}

	f.do("PUT", testKey, "v", attempt(0)).wantProblem(400, "bad-header", "requires an Idempotency-Key")
	f.do("PUT", testKey, "v", "X-"+attempt(0)).wantProblem(400, "bad-header", "without a prefix")

	// A map recognizes a duplicate, so a short delay need not cost it another attempt.
	f.declare("carts", bucket.Properties{Mode: datatype.Map})
	f.do("PUT", "/v1/buckets/carts/keys/k", "{}", attempt(500), "Idempotency-Key: k").want(204)
	f.do("PUT", "/v1/buckets/carts/keys/k", "{}", attempt(1050), "Idempotency-Key: k").want(409)

	if got := f.do("GET", "/healthz", "").header.Get(wire.TimeHeader); got != fmt.Sprint(nowMS) {
		t.Errorf("/healthz reports the time %q, want %d", got, nowMS)
	}

	for _, bad := range []string{"", "sent=1", "sent=1, window=0", "sent=1, window=3600001", "sent=1, window=1, x"} {
		f.do("PUT", testKey, "v", hAttempt+": "+bad).wantProblem(400, "bad-header", "window=MILLISECONDS")
	}
}

func TestHedgeIsRefusedWhereAttemptsMustNotRace(t *testing.T) {
	f := serve(t)

	for m, want := range map[datatype.Mode]string{datatype.Linearizable: "sequential", datatype.Redis: "refused"} {
		mode := m.String()
		f.declare(mode, bucket.Properties{Mode: m})

		res := f.do("PUT", "/v1/buckets/"+mode+"/keys/k", "1", hAttempt+": sent=1, window=50, hedge")
		res.wantProblem(409, "hedge-refused", "conflicts="+mode)

		if got := res.header.Get(hHedge); got != want {
			t.Errorf("%s is %q in mode %s, want %q", hHedge, got, mode, want)
		}

		// The libraries learn the header's value from this request.
		res = f.do("POST", "/v1/buckets/"+mode+"/batch", `{"operations":[]}`, hAttempt+": sent=1, window=1")
		res.wantProblem(409, "attempt-refused", "after its window")

		if got := res.header.Get(hHedge); got != want {
			t.Errorf("%s is %q for a late batch in mode %s, want %q", hHedge, got, mode, want)
		}
	}
}

func TestStampOfAnAttempt(t *testing.T) {
	const nowMS, key = 1_800_000_000_000, "/v1/buckets/locks/keys/k"
	f := serve(t, func(o *Options) { o.Now = func() time.Time { return time.UnixMilli(nowMS) } })
	f.declare("locks", bucket.Properties{Mode: datatype.Linearizable})
	attempt := func(first any) string {
		return fmt.Sprintf("%s: sent=%d, window=60000, first=%v", hAttempt, nowMS, first)
	}

	for _, firstMS := range []int64{1, nowMS, nowMS + 2000} {
		f.do("PUT", key, "v", attempt(firstMS), "Idempotency-Key: k").want(204)

		if got := f.kv.lastPut().FirstSentMS; got != firstMS {
			t.Errorf("the put has the stamp %d, want %d", got, firstMS)
		}
	}

	f.do("PUT", key, "v", attempt(nowMS+2001)).wantProblem(409, "attempt-refused", "first attempt is 2.001s ahead")
	f.do("PUT", testKey, "v", attempt(nowMS+2001)).want(204) // The other modes ignore the stamp.

	for _, bad := range []string{"", "0", "-1", "1, first=1"} {
		f.do("PUT", key, "v", attempt(bad)).wantProblem(400, "bad-header", "first=TIME")
	}
}
