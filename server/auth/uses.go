package auth

import (
	"cmp"
	"crypto/x509"
	"math"
	"slices"
	"sync"
	"time"

	"starling/server/auth/registry"
	"starling/store/codec"
)

const (
	// useRetention is how long the use of a credential is remembered.
	useRetention = 7 * 24 * time.Hour
	// useHorizon is the remaining validity below which uses are recorded. Health reports a
	// credential 30 days before it expires, and must know about uses in the week before that.
	useHorizon = 30*24*time.Hour + useRetention
	// maxUses limits the number of remembered credentials.
	maxUses = 2048
)

// Use records when a token or client certificate that expires soon was last presented to this node.
type Use struct {
	// Method is [ByCertificate], or [ByToken] for a bearer token or an access key.
	Method Method
	User   string
	// Credential is the token's ID or the certificate's fingerprint.
	Credential string
	// CA is empty if the credential itself expires. Otherwise it is the subject of the expiring CA
	// in the certificate's chain, and the other fields identify that CA's latest client.
	CA string
	// ExpiresMS and UsedMS are Unix times in milliseconds. Lifetime is the whole validity period.
	ExpiresMS, UsedMS int64
	Lifetime          time.Duration
}

type useKey struct{ credential, ca string }

func (u Use) key() useKey {
	if u.CA != "" {
		return useKey{ca: u.CA}
	}
	return useKey{credential: u.Credential}
}

func codeUse(c *codec.Codec, u *Use) {
	c.Short(1, (*string)(&u.Method))
	c.Short(2, &u.User)
	c.Short(3, &u.Credential)
	c.Short(4, &u.CA)
	c.Signed(5, &u.ExpiresMS)
	c.Signed(6, &u.UsedMS)
	codec.Count(c, 7, &u.Lifetime, math.MaxInt64)
}

// useLog holds the latest use of each credential. It is saved with the registry, so that a restart
// does not hide a client that runs once a week.
type useLog struct {
	mu    sync.Mutex
	byKey map[useKey]Use
}

func (l *useLog) add(u Use) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.byKey == nil {
		l.byKey = make(map[useKey]Use)
	}
	if _, known := l.byKey[u.key()]; known || len(l.byKey) < maxUses {
		l.byKey[u.key()] = u
	}
}

// recordUse records that the caller has presented its credential. It includes a credential that was
// rejected because it has expired, so that health keeps reporting a client that is locked out.
func (g *Guard) recordUse(c *Caller) {
	method := c.Method
	if method == ByAccessKey {
		method = ByToken
	}
	if c.credential == nil || method != ByToken && method != ByCertificate {
		return
	}

	now := time.Now()
	record := func(ca *x509.Certificate, issued, expires time.Time) {
		if expires.Sub(now) >= useHorizon {
			return
		}

		u := Use{
			Method:     method,
			User:       c.User,
			Credential: c.Credential(),
			ExpiresMS:  expires.UnixMilli(),
			UsedMS:     now.UnixMilli(),
			Lifetime:   max(0, expires.Sub(issued)),
		}

		if ca != nil {
			u.CA = ca.Subject.String()
		}
		g.uses.add(u)
	}
	switch {
	case method == ByToken:
		record(nil, time.UnixMilli(c.credential.SetMS), c.Expires())
	case c.User == "":
		// The certificate is invalid, so trust only what was recorded while it was valid.
		g.uses.touch(useKey{credential: c.Credential()}, now)
	default:
		chain := c.certificate.Chain()
		record(nil, chain[0].NotBefore, chain[0].NotAfter)
		for _, ca := range chain[1:] {
			record(ca, ca.NotBefore, ca.NotAfter)
		}
	}
}

// touch updates the time of a use that has been recorded before.
func (l *useLog) touch(key useKey, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if u, known := l.byKey[key]; known {
		u.UsedMS = now.UnixMilli()
		l.byKey[key] = u
	}
}

// RecentUses returns the tokens and client certificates that were presented to this node in the
// last week and expire within 37 days, ordered by expiry. It omits revoked credentials, and expired
// ones that clients have stopped presenting. The result has at most 2,048 entries.
func (g *Guard) RecentUses() (uses []Use) {
	reg := g.Registry()
	now := time.Now()

	g.uses.mu.Lock()
	defer g.uses.mu.Unlock()

	for key, u := range g.uses.byKey {
		if u.isObsolete(reg, now) {
			delete(g.uses.byKey, key)
		} else {
			uses = append(uses, u)
		}
	}

	slices.SortFunc(uses, func(a, b Use) int {
		return cmp.Or(cmp.Compare(a.ExpiresMS, b.ExpiresMS),
			cmp.Compare(a.Credential, b.Credential), cmp.Compare(a.CA, b.CA))
	})

	return uses
}

func (u Use) isObsolete(reg *registry.Registry, now time.Time) bool {
	idle := now.Sub(time.UnixMilli(u.UsedMS))
	switch {
	case idle > useRetention, now.UnixMilli() >= u.ExpiresMS && idle > u.Lifetime/10:
		return true
	case u.Method == ByToken:
		return !reg.InForce(reg.Get(registry.Key{Kind: registry.Token, Name: u.Credential}))
	}

	return reg.Has(registry.Key{Kind: registry.Certificate, Name: u.Credential}) ||
		!reg.Get(registry.Key{Kind: registry.User, Name: u.User}).IsSet()
}
