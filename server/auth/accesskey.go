package auth

import (
	"strings"
	"time"

	"starling/client/admin"
	"starling/server/auth/registry"
)

// An access key is a token with which an AWS SDK signs its requests. Checking a signature takes the
// secret itself, so the token's record holds the secret in place of its hash. No hash equals it, so
// an access key is not valid as a bearer token.

// NewAccessKey is like [NewSecret] for an access key.
func NewAccessKey(lifetime time.Duration) (string, registry.Credential) {
	secret, credential := NewSecret(lifetime)
	credential.Hash = secret
	return secret, credential
}

// IsAccessKey reports whether the record of a token belongs to an access key.
func IsAccessKey(r registry.Record) bool { return strings.HasPrefix(r.Secret, admin.TokenPrefix) }

// CheckAccessKey returns a [*Rejection] unless an access key with the given ID exists. A front end
// calls it before it reads the body that the signature covers.
func (g *Guard) CheckAccessKey(c *Caller, id string) error {
	if IsAccessKey(g.Registry().Get(registry.Key{Kind: registry.Token, Name: id})) {
		return nil
	}
	return g.IdentifySigned(c, id, func(string) bool { return false })
}

// IdentifySigned is like [Guard.Identify] for a request that claims to be signed with an access
// key. isSignedBy reports whether the request's signature was made with a secret.
func (g *Guard) IdentifySigned(c *Caller, id string, isSignedBy func(secret string) bool) error {
	*c = Caller{From: c.From, Action: c.Action, Method: ByAccessKey}

	reg := g.Registry()
	record := reg.Get(registry.Key{Kind: registry.Token, Name: id})
	if IsAccessKey(record) && isSignedBy(record.Secret) {
		c.User, c.credential = reg.Owner(record), &record
	} else if g.open.Load() {
		return g.Reject(c, g.rejectSecret(reg, c, record))
	}
	return g.Reject(c, g.checkCredential(reg, c))
}
