package httpapi

import (
	"strings"
	"testing"
	"time"

	"starling/coordinator/quota"
	"starling/internal/certs"
	"starling/store/bucket"
)

// fixedQuotas holds the quotas by the stored names of their buckets.
type fixedQuotas map[string]quota.Use

func (q fixedQuotas) UseOf(stored string) (quota.Use, bool) {
	use, ok := q[stored]
	return use, ok
}

func TestOnlyAdminsChangeAQuotaAndOnlyListersSeeItsUse(t *testing.T) {
	s := secure(t, certs.Require, func(o *Options) {
		o.Admin.Quotas = fixedQuotas{"b": {Bucket: "b", Bytes: 700, MaxBytes: 1000, IsCounting: true}}
	})
	s.declare("b", bucket.Properties{MaxBytes: 1000})

	for name, test := range map[string]struct {
		grants  []string
		seesUse bool
	}{
		"writer": {[]string{"write *", "delete *", "list b/mine"}, false},
		"lister": {[]string{"list b"}, true},
	} {
		user := s.user(name, time.Hour, test.grants...)
		s.ask("PATCH", "/v1/buckets/b?confirm=b", `{"max_bytes":null}`, user).want(403)
		s.ask("DELETE", "/v1/buckets/b?confirm=b", "", user).want(403)
		s.ask("PUT", "/v1/buckets/invented?confirm=invented", `{}`, user).want(403)

		for _, path := range []string{"/v1/buckets", "/v1/buckets/b"} {
			body := string(s.ask("GET", path, "", user).want(200).body)
			hasUse := strings.Contains(body, `"used_bytes":700`)
			if hasUse != test.seesUse || !strings.Contains(body, `"max_bytes":1000`) {
				t.Errorf("the %s gets %s from %s", name, body, path)
			}
		}
	}
}
