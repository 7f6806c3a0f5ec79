package registry

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/internal/skiptest"
	"starling/store/version"
)

var (
	now    = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	photos = admin.ParseGrant("read photos")
)

func try(r *Registry, by version.Actor, at time.Time, edit func(*Change)) (*Registry, error) {
	c := r.Change(by, at)
	edit(c)
	next, _, err := c.Done()
	return next, err
}

func change(t *testing.T, r *Registry, by version.Actor, edit func(*Change)) *Registry {
	t.Helper()
	next, err := try(r, by, now, edit)
	if err != nil {
		t.Fatal(err)
	}
	return next
}

// join merges as nodes do, by sending only what differs.
func join(a, b *Registry) *Registry { return a.Merge(b.Except(a.Hashes()), now) }

func credential(id string) Credential {
	return Credential{ID: id, Hash: "hash", Expires: now.Add(time.Hour)}
}

// history is the reference model of a registry. It holds every operation that a node has received,
// each with its causal history.
type history map[int]operation

type operation struct {
	name string
	seen history
}

// survives reports whether the author of an operation knew all operations with these names.
func (h history) survives(op operation, revocations ...string) bool {
	for id, other := range h {
		if _, seen := op.seen[id]; !seen && slices.Contains(revocations, other.name) {
			return false
		}
	}
	return true
}

func (h history) count(name string, revocations ...string) (n int) {
	for _, op := range h {
		if op.name == name && h.survives(op, revocations...) {
			n++
		}
	}
	return n
}

// Three nodes with wrong clocks make random changes, and merge at random.
func TestRevocationWinsAndMergeIsAJoin(t *testing.T) {
	skiptest.Slow(t)

	granted := 0
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		nodes := [3]*Registry{New(), New(), New()}
		twins := [3]history{{}, {}, {}}
		for step := range 60 {
			i, j := rng.IntN(3), rng.IntN(3)
			name := strings.Fields("create create grant grant revoke token remove merge merge merge")[rng.IntN(10)]
			edit := map[string]func(*Change){
				"create": func(c *Change) { c.CreateUser("u") }, "remove": func(c *Change) { c.RemoveUser("u") },
				"grant": func(c *Change) { c.Grant("u", photos) }, "revoke": func(c *Change) { c.Revoke("u", photos) },
				"token": func(c *Change) { c.AddToken("u", credential(fmt.Sprint(step)), "") },
			}[name]
			if edit == nil {
				nodes[i] = join(nodes[i], nodes[j])
				maps.Copy(twins[i], twins[j])
			} else if next, err := try(
				nodes[i], version.Actor(i), now.Add(-time.Duration(rng.Int64N(int64(time.Hour)))), edit,
			); err == nil {
				nodes[i], twins[i][step] = next, operation{name, maps.Clone(twins[i])}
			}

			// A revocation for a removed user does not affect a later user with the same name.
			h := maps.Clone(twins[i])
			maps.DeleteFunc(h, func(_ int, op operation) bool {
				return op.name == "revoke" && !twins[i].survives(op, "remove")
			})

			r := nodes[i]
			got := fmt.Sprint(r.Get(Key{User, "u"}).IsSet(), len(r.Grants("u")) > 0, len(r.Live(Token)))
			want := fmt.Sprint(h.count("create", "remove") > 0,
				h.count("grant", "remove", "revoke") > 0, h.count("token", "remove"))
			if got != want {
				t.Fatalf("seed %d, step %d, %s: user, grant and tokens are %s, want %s", seed, step, name, got, want)
			}

			granted += len(r.Grants("u"))
			a, b, c := nodes[0], nodes[1], nodes[2]
			if r.Merge(r.Except(nil), now) != r || join(a, b).Digest() != join(b, a).Digest() ||
				join(join(a, b), c).Digest() != join(a, join(b, c)).Digest() {
				t.Fatalf("seed %d, step %d: merge is not idempotent, commutative and associative", seed, step)
			}
		}
	}

	if granted == 0 {
		t.Error("nothing was ever granted")
	}
}

func TestSessionsEndWithParentCredential(t *testing.T) {
	base := change(t, New(), 1, func(c *Change) {
		c.CreateUser("u")
		c.SetPassword("u", "one")
		c.AddToken("u", credential("t"), "")
	})

	signedIn := change(t, base, 1, func(c *Change) {
		c.AddSession(base.Password("u"), credential("p"))
		c.AddSession(base.Get(Key{Token, "t"}), credential("t"))
	})

	for want, concurrently := range map[string]func(*Change){
		"pt": func(c *Change) { c.Grant("u", photos) },
		"t":  func(c *Change) { c.SetPassword("u", "two") },
		"p":  func(c *Change) { c.RevokeCredential(Key{Token, "t"}) },
		"":   func(c *Change) { c.RemoveUser("u"); c.CreateUser("u"); c.SetPassword("u", "one") },
	} {
		got := ""
		for _, s := range join(signedIn, change(t, base, 2, concurrently)).Live(Session) {
			got += s.Name
		}
		if got != want {
			t.Errorf("the sessions %q are left, want %q", got, want)
		}
	}

	if later := signedIn.Merge(nil, now.Add(keepExpired+time.Hour)); later.Len() != signedIn.Len()-3 {
		t.Errorf("%d of %d records are left after a token and two sessions have long expired",
			later.Len(), signedIn.Len())
	}
}

func TestConcurrentRotationsLeaveAKey(t *testing.T) {
	base := change(t, New(), 1, func(c *Change) { c.AddGossipKey("old", "z") })
	rotate := func(r *Registry, by version.Actor, secret string) *Registry {
		var key Key
		added := change(t, r, by, func(c *Change) { key = c.AddGossipKey(secret, secret) })
		if added.GossipKeys()[0].Key == key {
			t.Errorf("%s encrypts before the others have it", secret)
		}
		return change(t, added, by, func(c *Change) { c.UseGossipKey(key); c.RetireGossipKeys(key) })
	}

	both := join(rotate(base, 1, "b"), rotate(base, 2, "c"))
	if keys := both.GossipKeys(); len(keys) != 2 || keys[0].Secret != "c" {
		t.Errorf("keys %v", keys)
	}
	if keys := join(rotate(both, 1, "a"), base).GossipKeys(); len(keys) != 1 || keys[0].Secret != "a" {
		t.Errorf("keys %v", keys)
	}
}

func TestFullRegistryAcceptsRevocations(t *testing.T) {
	users := make([]Record, MaxMerged+1)
	for i := range users {
		users[i] = Record{Key: Key{User, fmt.Sprint(i)}, Value: Value{SetMS: 1}}
	}

	full := New().Merge(users, now)
	_, err := try(full, 1, now, func(c *Change) { c.CreateUser("more") })
	if full.Len() > MaxMerged || !errors.Is(err, ErrConflict) {
		t.Errorf("one more than %d records: %v", full.Len(), err)
	}

	after := change(t, full, 1, func(c *Change) { c.RemoveUser("0"); c.RevokeCertificate(strings.Repeat("a", 64)) })
	if sent := after.Except(full.Hashes()); len(sent) != 2 {
		t.Errorf("%d records are sent for two changes", len(sent))
	}
}

// fillWithTokens adds tokens that expire after a minute, until r has the given number of records.
func fillWithTokens(r *Registry, size int) *Registry {
	tokens := make([]Record, size-r.Len())
	for i := range tokens {
		tokens[i] = Record{
			Key:       Key{Token, fmt.Sprint(i)},
			Parent:    Key{User, admin.FirstAdmin},
			ExpiresMS: now.Add(time.Minute).UnixMilli(),
			Value:     Value{SetMS: now.UnixMilli()},
		}
	}
	return r.Merge(tokens, now)
}

// Tokens count towards the limit only until they expire (docs/operate/security.md).
func TestExpiredTokensMakeRoom(t *testing.T) {
	revoked := Key{Token, "0"}
	full := change(t, fillWithTokens(New(), MaxRecords), 1, func(c *Change) { c.RevokeCredential(revoked) })
	add := func(c *Change) { c.AddToken(admin.FirstAdmin, credential("new"), "") }
	if _, err := try(full, 1, now, add); !errors.Is(err, ErrConflict) {
		t.Errorf("adding a token while all others are valid returned %v", err)
	}

	later := now.Add(time.Minute)
	next, err := try(full, 1, later, add)
	if err != nil {
		t.Fatal(err)
	}
	if next.Len() != MaxRecords || !next.Has(revoked) {
		t.Errorf("the registry has %d records, and has the revocation: %v", next.Len(), next.Has(revoked))
	}

	if next.Merge(full.Except(next.Hashes()), later) != next {
		t.Error("another node brings the discarded token back")
	}
	if full.Merge(next.Except(full.Hashes()), later).Digest() != next.Digest() {
		t.Error("another node discards a different token")
	}
}

// Sessions count towards their limit only until they expire (docs/operate/security.md).
func TestExpiredSessionsMakeRoom(t *testing.T) {
	r := change(t, New(), 1, func(c *Change) { c.SetPassword(admin.FirstAdmin, "hash") })
	password := r.Password(admin.FirstAdmin)
	r = change(t, r, 1, func(c *Change) {
		for i := range maxSessions {
			c.AddSession(password, credential(fmt.Sprint(i)))
		}
	})

	signIn := func(c *Change) { c.AddSession(password, Credential{ID: "new", Expires: now.Add(2 * time.Hour)}) }
	if _, err := try(r, 1, now, signIn); !errors.Is(err, ErrConflict) {
		t.Errorf("a sign-in while all sessions are open returned %v", err)
	}
	if _, err := try(r, 1, now.Add(time.Hour), signIn); err != nil {
		t.Error(err)
	}
}

// A user with many tokens cannot fill the registry by signing in (docs/operate/security.md).
func TestSessionsLeaveRoomForOthers(t *testing.T) {
	const tokens = MaxRecords / 4 / maxSessions
	r := change(t, New(), 1, func(c *Change) {
		c.CreateUser("eve")
		c.CreateUser("bob")
		c.AddToken("bob", credential("bob"), "")
		for i := range tokens + 1 {
			c.AddToken("eve", credential(fmt.Sprint(i)), "")
		}
	})
	signIn := func(c *Change, token any, id int) {
		c.AddSession(r.Get(Key{Token, fmt.Sprint(token)}), credential(fmt.Sprint(id)))
	}

	r = change(t, r, 1, func(c *Change) {
		for i := range tokens * maxSessions {
			signIn(c, i%tokens, i)
		}
	})

	if _, err := try(r, 1, now, func(c *Change) { signIn(c, tokens, -1) }); !errors.Is(err, ErrConflict) {
		t.Errorf("a further sign-in returned %v", err)
	}
	change(t, r, 1, func(c *Change) { signIn(c, "bob", -1) })
}

// No limit applies to the recovery of an admin (docs/operate/security.md).
func TestRecoveryIgnoresLimits(t *testing.T) {
	base := change(t, New(), 1, func(c *Change) {
		c.CreateUser("u")
		for i := range maxGrants {
			c.Grant("u", admin.ParseGrant(fmt.Sprint("read b", i)))
		}
	})

	for _, size := range []int{MaxRecords, maxUnreserved} {
		r := change(t, fillWithTokens(base, size), 1, func(c *Change) { c.RecoverAdmin("u", credential("t")) })
		token := r.Get(Key{Token, "t"})
		if !r.InForce(token) || !r.Grants("u").Allows(admin.RightAdmin, "", "") {
			t.Errorf("with %d records, the admin was not recovered", size)
		}
		if Load(r.Except(nil), now).Digest() != r.Digest() {
			t.Errorf("with %d records, a restart loses some", size)
		}

		if size == MaxRecords {
			change(t, r, 1, func(c *Change) { c.AddSession(token, credential("s")) })
		}
	}
}

func TestRejectedChanges(t *testing.T) {
	grant := func(text string) func(*Change) {
		return func(c *Change) {
			c.Grant(admin.FirstAdmin, photos)
			c.Grant(admin.FirstAdmin, admin.ParseGrant(text))
		}
	}

	for want, edit := range map[string]func(*Change){
		"unknown right":     grant("rule b"),
		"requires a bucket": grant("read"),
		"whole cluster":     grant("admin b"),
		"* at the end":      grant("read a*b"),
		"not end in *":      grant("read b/p*"),
		"does not exist":    func(c *Change) { c.Grant("nobody", photos) },
		"has no grant":      func(c *Change) { c.Revoke(admin.FirstAdmin, photos) },
		"without an admin":  func(c *Change) { c.RemoveUser(admin.FirstAdmin) },
		"user name must":    func(c *Change) { c.CreateUser("a b") },
		"no token":          func(c *Change) { c.RevokeCredential(Key{Token, "x"}) },
		"at most 256": func(c *Change) {
			for i := range maxGrants {
				c.Grant(admin.FirstAdmin, admin.ParseGrant(fmt.Sprint("read b", i)))
			}
		},
	} {
		if _, err := try(New(), 1, now, edit); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestGrants(t *testing.T) {
	var gs Grants
	for _, text := range []string{"read b/p/", "write logs-*", "list b/c", "list b/a", "list */ab", "operate"} {
		gs = append(gs, admin.ParseGrant(text))
	}

	for ask, want := range map[string]bool{
		"read b/p/1": true, "read b/p": false, "read bb/p/1": false,
		"write b/p/1": false, "write logs-1/k": true, "write logs/k": false,
		"read logs-1/k": false, "operate": true, "admin": false,
	} {
		if g := admin.ParseGrant(ask); gs.Allows(g.Right, g.Bucket, g.Prefix) != want {
			t.Errorf("%s: want %v", ask, want)
		}
	}

	for prefix, want := range map[string][]string{"": {"a", "c"}, "abc": {"abc"}, "b": nil} {
		if got := gs.Narrow(admin.RightList, "b", []string{prefix}); !slices.Equal(got, want) {
			t.Errorf("of %q it may list %q, want %q", prefix, got, want)
		}
	}

	if !gs[:2].AllowsAny("logs-1") || gs[:2].AllowsAny("c") || gs[5:].AllowsAny("b") {
		t.Error("the wrong buckets are revealed")
	}
}
