package registry

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
)

func restore(t *testing.T, into *Registry, users, credentials []Record) (next *Registry, result admin.RestoredUsers) {
	t.Helper()
	return change(t, into, 7, func(c *Change) { result = c.Restore(users, credentials) }), result
}

// backedUp returns a registry whose users each have a grant, a password and a token of their name.
func backedUp(t *testing.T, names ...string) *Registry {
	return change(t, New(), 1, func(c *Change) {
		for _, name := range names {
			c.CreateUser(name)
			c.Grant(name, photos)
			c.SetPassword(name, "hash")
			c.AddToken(name, credential(name), "")
		}
	})
}

func hasToken(r *Registry, id string) bool { return r.InForce(r.Get(Key{Token, id})) }

func TestRestoreAddsOnlyUnknownUsers(t *testing.T) {
	fingerprint := strings.Repeat("ab", 32)
	old := change(t, backedUp(t, admin.FirstAdmin, "shop", "taken", "fired", "former"), 1, func(c *Change) {
		c.RemoveUser("former")
		c.RevokeCertificate(fingerprint)
		c.AddToken("shop", Credential{ID: "expired", Hash: "hash", Expires: now.Add(-time.Second)}, "")
		c.AddGossipKey("secret", "x")
	})

	fresh := change(t, New(), 2, func(c *Change) { c.CreateUser("taken"); c.CreateUser("fired") })
	fresh = change(t, fresh, 2, func(c *Change) { c.RemoveUser("fired") })

	users, credentials := old.Backup()
	after, result := restore(t, fresh, users, credentials)
	want := admin.RestoredUsers{
		Added: []admin.RestoredUser{{
			Name:     "shop",
			Grants:   []admin.Grant{photos},
			Password: true,
			Tokens:   []string{"shop"},
		}},
		Existing:            []string{admin.FirstAdmin, "taken"},
		Removed:             []string{"fired"},
		RevokedUsers:        []string{"former"},
		RevokedCertificates: []string{fingerprint},
	}
	if !reflect.DeepEqual(result, want) {
		t.Errorf("got %+v, want %+v", result, want)
	}

	if !hasToken(after, "shop") || !after.InForce(after.Password("shop")) || !after.Has(Key{Certificate, fingerprint}) {
		t.Error("a credential or a revocation is missing")
	}
	if added := after.Len() - fresh.Len(); added != 6 {
		t.Errorf("added %d records, want a user, its grant, password and token, and two revocations", added)
	}

	revoked := change(t, after, 2, func(c *Change) { c.RevokeCredential(Key{Token, "shop"}); c.Revoke("shop", photos) })
	if again, result := restore(t, revoked, users, credentials); again != revoked || len(result.Added) > 0 {
		t.Errorf("a second restore changed the registry: %+v", result)
	}
}

// Every cluster starts with the first admin, so its old certificate works again after a disaster.
func TestRestoreReportsRemovedUserThatExists(t *testing.T) {
	old := change(t, backedUp(t, "ada"), 1, func(c *Change) { c.Grant("ada", admin.Grant{Right: admin.RightAdmin}) })
	users, credentials := change(t, old, 1, func(c *Change) { c.RemoveUser(admin.FirstAdmin) }).Backup()
	after, result := restore(t, New(), users, credentials)
	if !reflect.DeepEqual(result.NotRevoked, []string{admin.FirstAdmin}) ||
		!after.Get(Key{User, admin.FirstAdmin}).IsSet() {
		t.Errorf("want the first admin reported and kept: %+v", result)
	}
}

// Two nodes restore at once, and one of them has already revoked a restored token.
func TestRestoreLosesToConcurrentRevocation(t *testing.T) {
	users, credentials := backedUp(t, "shop", "blog").Backup()
	first, _ := restore(t, New(), users, credentials)
	first = change(t, first, 2, func(c *Change) { c.RevokeCredential(Key{Token, "shop"}) })
	second, _ := restore(t, New(), users, credentials)

	both := join(second, first)
	if hasToken(both, "shop") || !hasToken(both, "blog") || !both.InForce(both.Password("blog")) {
		t.Errorf("want only the revoked token gone: %+v", both.Except(nil))
	}
}

func TestRestoreRejectsForgedRecords(t *testing.T) {
	users, credentials := backedUp(t, "shop").Backup()
	for _, r := range users {
		if r.Secret != "" {
			t.Errorf("a secret outside the credentials: %+v", r)
		}
	}

	shop := Key{User, "shop"}
	set := Value{SetMS: 1, Text: "admin"}
	for name, forged := range map[string]Record{
		"a password among the users": credentials[0],
		"a token among the users":    credentials[1],
		"the grant of another user":  {Key: Key{Grant, "admin 0 other"}, Parent: shop, Value: set},
		"a gossip key":               {Key: Key{GossipKey, "1"}, Parent: shop, Value: set},
		"a user name":                {Key: Key{User, "a b"}, Value: set},
	} {
		_, err := try(New(), 1, now, func(c *Change) { c.Restore(append(users[:len(users):len(users)], forged), nil) })
		if !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
