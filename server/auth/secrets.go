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

	"starling/client/admin"
	"starling/server/auth/registry"
)

// Tokens and session cookies have the form starling_ID_SECRET. ID and SECRET are hex-encoded random
// bytes of these lengths.
const (
	idBytes     = 8
	secretBytes = 32
)

var tokenPattern = regexp.MustCompile(fmt.Sprintf(`%s[0-9a-f]{%d}_[0-9a-f]{%d}`,
	admin.TokenPrefix, 2*idBytes, 2*secretBytes))

// FindToken returns the ID of the first token in text, or "" if there is none.
func FindToken(text string) (id string) {
	if !strings.Contains(text, admin.TokenPrefix) {
		return ""
	}
	return tokenID(tokenPattern.FindString(text))
}

func tokenID(token string) string {
	id, _, _ := strings.Cut(strings.TrimPrefix(token, admin.TokenPrefix), "_")
	return id
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // crypto/rand.Read never fails.
	return b
}

// NewSecret generates a token or session secret. It returns the secret for its owner and the
// credential to store in the registry. The secret is too long to guess, so a fast hash is
// sufficient.
func NewSecret(lifetime time.Duration) (string, registry.Credential) {
	id := hex.EncodeToString(randomBytes(idBytes))
	secret := admin.TokenPrefix + id + "_" + hex.EncodeToString(randomBytes(secretBytes))
	sum := sha256.Sum256([]byte(secret))
	return secret, registry.Credential{ID: id, Hash: string(sum[:]), Expires: time.Now().Add(lifetime)}
}

// verifySecret verifies a token or session secret. A valid secret is never rate limited, because
// its address may be a proxy that also forwards other clients' failed attempts.
func (g *Guard) verifySecret(reg *registry.Registry, c *Caller, kind registry.Kind, secret string) *Rejection {
	record := reg.Get(registry.Key{Kind: kind, Name: tokenID(secret)})
	sum := sha256.Sum256([]byte(secret))
	if subtle.ConstantTimeCompare(sum[:], []byte(record.Secret)) == 1 {
		c.User = reg.Owner(record)
		c.credential = &record
		return nil
	}
	return g.rejectSecret(reg, c, record)
}

// rejectSecret returns the rejection for a caller who has failed to prove the secret of a record.
func (g *Guard) rejectSecret(reg *registry.Registry, c *Caller, record registry.Record) *Rejection {
	rejection := badCredential(c.Method)
	if !g.passwords.bySource.take("secrets " + sourceKey(c.From)) {
		rejection = rateLimited()
	}
	if reg.Has(record.Key) && !record.IsSet() {
		// The revocation erased the hash, so the secret cannot be verified. The audit log can
		// record only the ID that the caller claimed.
		rejection.Reason = fmt.Sprintf("revoked %s %s of %s", c.Method, record.Name, reg.Owner(record))
	} else if c.Method == ByAccessKey && IsAccessKey(record) {
		rejection.Reason = fmt.Sprintf("wrong signature for access key %s of %s", record.Name, reg.Owner(record))
	}

	return rejection
}

func badCredential(m Method) *Rejection {
	switch m {
	case ByPassword:
		return unauthenticated("wrong user or password", "The user name or password is incorrect.")
	case BySession:
		return unauthenticated("unknown session", "The session has ended. Sign in again.")
	case ByAccessKey:
		return unauthenticated("unknown access key",
			"The access key is invalid or has been revoked, or the signature does not match the request.")
	default:
		return unauthenticated("unknown token", "The token is invalid or has been revoked.")
	}
}

// These are the numbers of failed attempts that a burst may have. A pair is a user at one source.
const (
	triesPerPair         = 10
	triesPerUserOrSource = 50
)

// RateLimitRetryDelay is how long a caller should wait after [ErrLimited].
const RateLimitRetryDelay = 10 * time.Second

func rateLimited() *Rejection {
	return &Rejection{
		ErrLimited,
		fmt.Sprintf("Too many failed authentication attempts. Try again in %v.", RateLimitRetryDelay),
		"too many tries",
	}
}

// The minimum and maximum length of a password, in bytes.
const (
	MinPassword = 12
	MaxPassword = 256
)

const (
	// A stored hash consists of hashFormat, a salt and an Argon2id hash (RFC 9106). The cost
	// parameters are the minimum that the OWASP password storage guide recommends. Changing them
	// requires a new hashFormat.
	hashFormat  = "\x01"
	saltBytes   = 16
	argonPasses = 2
	argonKiB    = 19 << 10

	// maxHashing limits concurrent password hashing, and so the number of cores that
	// unauthenticated clients can occupy. hashWait limits the wait for a free slot.
	maxHashing = 2
	hashWait   = 2 * time.Second

	cacheTTL  = 5 * time.Minute
	maxCached = 4096
)

// passwordVerifier verifies passwords. The first verification computes the slow hash, and later
// ones are served from a cache.
type passwordVerifier struct {
	hashing chan struct{}
	flights singleflight.Group
	// Failed attempts are rate limited per address and user, per address, and per user.
	byPair, bySource, byUser *limiter

	// A per-process HMAC key, so that the cache holds no unkeyed fast hashes of passwords.
	cacheKey []byte
	mu       sync.Mutex
	cache    map[string]time.Time // The expiry time of each entry.
}

func newPasswordVerifier() *passwordVerifier {
	return &passwordVerifier{
		hashing:  make(chan struct{}, maxHashing),
		cacheKey: randomBytes(sha256.Size),
		cache:    map[string]time.Time{},
		byPair:   newLimiter(triesPerPair, RateLimitRetryDelay),
		bySource: newLimiter(triesPerUserOrSource, time.Second),
		byUser:   newLimiter(triesPerUserOrSource, 2*time.Second),
	}
}

// HashPassword returns the hash of a password to store in the registry. Any error is a
// [*Rejection].
func (g *Guard) HashPassword(ctx context.Context, password string) (string, error) {
	hash, rejection := g.passwords.hash(ctx, password, string(randomBytes(saltBytes)))
	if rejection != nil {
		return "", rejection
	}
	return hash, nil
}

func (p *passwordVerifier) hash(ctx context.Context, password, salt string) (string, *Rejection) {
	ctx, cancel := context.WithTimeout(ctx, hashWait)
	defer cancel()

	select {
	case p.hashing <- struct{}{}:
		defer func() { <-p.hashing }()
		return hashFormat + salt +
			string(argon2.IDKey([]byte(password), []byte(salt), argonPasses, argonKiB, 1, sha256.Size)), nil
	case <-ctx.Done():
		return "", &Rejection{
			ErrNotReady,
			"This node is busy checking other passwords. Try again, or use a token.",
			"busy with passwords",
		}
	}
}

func (p *passwordVerifier) verify(
	ctx context.Context, reg *registry.Registry, c *Caller, creds Credentials,
) *Rejection {
	if reg.Has(registry.Key{Kind: registry.User, Name: creds.User}) {
		// An unknown name may be a password typed into the wrong field, so it is not logged.
		c.User = creds.User
	}

	record := reg.Password(creds.User)
	from := sourceKey(c.From)
	// Check this limit before the cache. Otherwise an attacker could test guesses against the cache
	// at full speed.
	if p.byPair.exhausted(from + " " + creds.User) {
		return rateLimited()
	}

	// The cache key includes the stored hash, so changing the password invalidates the entry.
	mac := hmac.New(sha256.New, p.cacheKey)
	fmt.Fprintf(mac, "%q %q %q %q", from, creds.User, creds.Password, record.Secret)

	entry := string(mac.Sum(nil))
	if !p.isCached(entry) {
		// Deduplicate concurrent verifications, so that a client that opens many connections at
		// once uses only one attempt.
		result, _, _ := p.flights.Do(entry, func() (any, error) {
			rejection := p.compare(context.WithoutCancel(ctx), from, creds, record.Secret)
			if rejection == nil {
				p.addToCache(entry)
			}
			return rejection, nil
		})

		if rejection := result.(*Rejection); rejection != nil {
			return rejection
		}
	}

	c.credential = &record
	return nil
}

// compare checks a password against a stored hash, and takes equally long if there is no hash. It
// charges the rate limiters first and refunds them on success, so that parallel attempts cannot
// exceed the limits.
func (p *passwordVerifier) compare(ctx context.Context, from string, creds Credentials, stored string) *Rejection {
	pair := from + " " + creds.User
	if !p.byPair.take(pair) || !p.bySource.take(from) || !p.byUser.take(creds.User) {
		return rateLimited()
	}

	salt := string(make([]byte, saltBytes))
	if rest, ok := strings.CutPrefix(stored, hashFormat); ok && len(rest) > saltBytes {
		salt = rest[:saltBytes]
	}

	hash, rejection := p.hash(ctx, creds.Password, salt)
	if rejection != nil {
		return rejection
	}
	if subtle.ConstantTimeCompare([]byte(hash), []byte(stored)) != 1 {
		return badCredential(ByPassword)
	}

	p.byPair.refund(pair)
	p.bySource.refund(from)
	p.byUser.refund(creds.User)
	return nil
}

func (p *passwordVerifier) isCached(entry string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Now().Before(p.cache[entry])
}

func (p *passwordVerifier) addToCache(entry string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	now := time.Now()
	for other, until := range p.cache {
		if len(p.cache) >= maxCached || now.After(until) {
			delete(p.cache, other)
		}
	}
	p.cache[entry] = now.Add(cacheTTL)
}
