package auth

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/argon2"
	"golang.org/x/sync/singleflight"

	"starling/client"
	"starling/server/auth/registry"
)

// A token, or the cookie of a session, is starling_ID_SECRET with these many random bytes in hex.
const (
	idBytes     = 8
	secretBytes = 32
)

var tokenShape = regexp.MustCompile(fmt.Sprintf(`%s[0-9a-f]{%d}_[0-9a-f]{%d}`, client.TokenPrefix, 2*idBytes, 2*secretBytes))

// FindToken returns the ID of the first token in a text; empty if there is none.
func FindToken(text string) (id string) {
	if !strings.Contains(text, client.TokenPrefix) {
		return ""
	}
	return tokenID(tokenShape.FindString(text))
}

func tokenID(token string) string {
	id, _, _ := strings.Cut(strings.TrimPrefix(token, client.TokenPrefix), "_")
	return id
}

func random(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // it never fails
	return b
}

// NewSecret makes a token or a session: what its owner gets, and what the registry keeps. The
// secret is too long to guess, so a fast hash protects it.
func NewSecret(lifetime time.Duration) (string, registry.Credential) {
	id := hex.EncodeToString(random(idBytes))
	secret := client.TokenPrefix + id + "_" + hex.EncodeToString(random(secretBytes))
	sum := sha256.Sum256([]byte(secret))
	return secret, registry.Credential{ID: id, Hash: string(sum[:]), Expires: time.Now().Add(lifetime)}
}

// bySecret checks a token or a session. A right one passes however many wrong ones came from
// its address, which may be a proxy's.
func (g *Guard) bySecret(known *registry.Registry, c *Caller, kind registry.Kind, secret string) *Refusal {
	record := known.Get(registry.Key{Kind: kind, Name: tokenID(secret)})
	sum := sha256.Sum256([]byte(secret))
	if subtle.ConstantTimeCompare(sum[:], []byte(record.Secret)) == 1 {
		c.User, c.credential = known.Owner(record), &record
		return nil
	}
	refusal := wrong(c.Method)
	if !g.passwords.bySource.take("secrets " + source(c.From)) {
		refusal = limited()
	}
	if known.Has(record.Key) && !record.IsSet() {
		// Its hash went with the revocation, so the audit log can only say what was claimed.
		refusal.Reason = fmt.Sprintf("revoked %s %s of %s", c.Method, record.Name, known.Owner(record))
	}
	return refusal
}

func wrong(m Method) *Refusal {
	switch m {
	case ByPassword:
		return unauthenticated("wrong user or password", "The user or the password is wrong.")
	case BySession:
		return unauthenticated("unknown session", "The session has ended. Sign in again.")
	default:
		return unauthenticated("unknown token", "The token is wrong, or it was revoked.")
	}
}

// RetryLimited is how long a caller should wait after [ErrLimited].
const RetryLimited = 10 * time.Second

func limited() *Refusal {
	return &Refusal{ErrLimited, fmt.Sprintf("Too many credentials were wrong lately. Try again in %v.", RetryLimited), "too many tries"}
}

// Bounds of a password, in bytes.
const (
	MinPassword = 12
	MaxPassword = 256
)

const (
	// A stored hash is hashFormat, a salt, and Argon2id (RFC 9106) with the least cost that
	// OWASP's password storage guide accepts. Other costs need another format.
	hashFormat  = "\x01"
	saltBytes   = 16
	argonPasses = 2
	argonKiB    = 19 << 10

	// maxHashing bounds the cores that strangers can keep busy, and hashWait the wait for one.
	maxHashing = 2
	hashWait   = 2 * time.Second

	cacheFor  = 5 * time.Minute
	maxCached = 4096
)

// passwords verifies passwords: slowly the first time, and from a cache after that.
type passwords struct {
	hashing chan struct{}
	flights singleflight.Group
	// Wrong tries are limited for a user from one address, for an address, and for a user.
	byPair, bySource, byUser *limiter

	cacheKey []byte // of this process, so that the cache holds no plain fast hashes
	mu       sync.Mutex
	cache    map[string]time.Time // until when
}

func newPasswords() *passwords {
	return &passwords{
		hashing: make(chan struct{}, maxHashing), cacheKey: random(sha256.Size), cache: map[string]time.Time{},
		byPair: newLimiter(10, RetryLimited), bySource: newLimiter(50, time.Second), byUser: newLimiter(50, 2*time.Second),
	}
}

// HashPassword returns what the registry keeps of a password. The error is a [*Refusal].
func (g *Guard) HashPassword(ctx context.Context, password string) (string, error) {
	hash, refusal := g.passwords.hash(ctx, password, string(random(saltBytes)))
	if refusal != nil {
		return "", refusal
	}
	return hash, nil
}

func (p *passwords) hash(ctx context.Context, password, salt string) (string, *Refusal) {
	ctx, cancel := context.WithTimeout(ctx, hashWait)
	defer cancel()
	select {
	case p.hashing <- struct{}{}:
		defer func() { <-p.hashing }()
		return hashFormat + salt + string(argon2.IDKey([]byte(password), []byte(salt), argonPasses, argonKiB, 1, sha256.Size)), nil
	case <-ctx.Done():
		return "", &Refusal{ErrNotReady, "This node is busy checking other passwords. Try again, or use a token.", "busy with passwords"}
	}
}

func (p *passwords) verify(ctx context.Context, known *registry.Registry, c *Caller, with Credentials) *Refusal {
	if known.Has(registry.Key{Kind: registry.User, Name: with.User}) {
		c.User = with.User // any other name may be a password in the wrong field, and is not logged
	}
	record, from := known.Password(with.User), source(c.From)
	// This limit comes before the cache, or a guesser could try passwords against that at full speed.
	if p.byPair.exhausted(from + " " + with.User) {
		return limited()
	}
	// The stored hash is part of the entry's name, so a changed password finds none.
	mac := hmac.New(sha256.New, p.cacheKey)
	fmt.Fprintf(mac, "%q %q %q %q", from, with.User, with.Password, record.Secret)
	entry := string(mac.Sum(nil))
	if !p.cached(entry) {
		// A client that opens many connections at once makes one try, not many.
		result, _, _ := p.flights.Do(entry, func() (any, error) {
			refusal := p.try(context.WithoutCancel(ctx), from, with, record.Secret)
			if refusal == nil {
				p.remember(entry)
			}
			return refusal, nil
		})
		if refusal := result.(*Refusal); refusal != nil {
			return refusal
		}
	}
	c.credential = &record
	return nil
}

// try compares a password with a stored hash, and takes as long if there is none. It pays
// for a wrong try first, so that tries in parallel cannot exceed the limits.
func (p *passwords) try(ctx context.Context, from string, with Credentials, stored string) *Refusal {
	pair := from + " " + with.User
	if !p.byPair.take(pair) || !p.bySource.take(from) || !p.byUser.take(with.User) {
		return limited()
	}
	salt := string(make([]byte, saltBytes))
	if rest, ok := strings.CutPrefix(stored, hashFormat); ok && len(rest) > saltBytes {
		salt = rest[:saltBytes]
	}
	hash, refusal := p.hash(ctx, with.Password, salt)
	if refusal != nil {
		return refusal
	}
	if subtle.ConstantTimeCompare([]byte(hash), []byte(stored)) != 1 {
		return wrong(ByPassword)
	}
	p.byPair.refund(pair)
	p.bySource.refund(from)
	p.byUser.refund(with.User)
	return nil
}

func (p *passwords) cached(entry string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Now().Before(p.cache[entry])
}

func (p *passwords) remember(entry string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for other, until := range p.cache {
		if len(p.cache) >= maxCached || now.After(until) {
			delete(p.cache, other)
		}
	}
	p.cache[entry] = now.Add(cacheFor)
}
