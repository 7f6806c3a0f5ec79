package auth

import (
	"slices"
	"testing"
	"time"

	"starling/internal/certs/certstest"
	"starling/server/auth/registry"
)

const day = 24 * time.Hour

func (f *fixture) wantUses(when string, want ...Method) {
	f.t.Helper()
	var got []Method
	for _, u := range f.RecentUses() {
		got = append(got, u.Method)
	}

	if !slices.Equal(got, want) {
		f.t.Errorf("%s: the recent uses are %v, want %v", when, got, want)
	}
}

func TestTokenUses(t *testing.T) {
	guarded(t, func(t *testing.T, f *fixture) {
		token, key := f.token()
		f.wantUses("before the first request")
		f.want(nil, token)

		f.cleanUp()
		restarted := f.opts
		restarted.Saved = f.disk
		uses := must(New(restarted)).RecentUses()
		if len(uses) != 1 || uses[0].User != "alice" || uses[0].Credential != key.Name || uses[0].Lifetime != day {
			t.Errorf("after a restart, the recent uses are %+v", uses)
		}

		time.Sleep(day)
		f.wantUses("after an idle token has expired")
		f.want(ErrUnauthenticated, token)
		f.wantUses("while a client presents the expired token", ByToken)

		f.change(func(c *registry.Change) { c.RevokeCredential(key) })
		f.wantUses("after the revocation")
	})
}

func TestAccessKeyUses(t *testing.T) {
	guarded(t, func(t *testing.T, f *fixture) {
		_, key := NewAccessKey(day)
		f.change(func(c *registry.Change) { c.AddToken("alice", key, "") })

		_ = f.IdentifySigned(&Caller{}, key.ID, func(string) bool { return false })
		f.wantUses("after a wrong signature")

		if err := f.IdentifySigned(&Caller{}, key.ID, func(string) bool { return true }); err != nil {
			t.Fatal(err)
		}
		f.wantUses("after a signed request", ByToken)
	})
}

func TestCertificateUses(t *testing.T) {
	guarded(t, func(t *testing.T, f *fixture) {
		cert := f.certificate("alice")
		connection := f.want(nil, cert)
		f.wantUses("long before the expiry")

		time.Sleep(certstest.Lifetime - 20*day)
		must(f.Grants(connection))
		time.Sleep(6 * day)
		f.wantUses("six days after a request on an open connection", ByCertificate)

		time.Sleep(2 * day)
		f.wantUses("after eight days")
		f.want(nil, cert)

		f.change(func(c *registry.Change) { c.RevokeCertificate(cert.Certificate.Fingerprint) })
		f.wantUses("after the revocation")
	})
}
