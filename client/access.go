package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"
)

// LoadTLS configures TLS from a directory such as "starling cert client" writes. ca.crt holds
// the CAs to trust. If there are tls.crt and tls.key, the client authenticates with them; they
// are read again for each new connection, so they can be renewed while it runs.
func LoadTLS(dir string) (*tls.Config, error) {
	caFile, certFile := filepath.Join(dir, "ca.crt"), filepath.Join(dir, "tls.crt")
	cas, err := os.ReadFile(caFile)
	if err != nil {
		return nil, fmt.Errorf("client: %w", err)
	}
	config := &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(cas) {
		return nil, fmt.Errorf("client: %s holds no certificate in PEM format", caFile)
	}
	if _, err := os.Stat(certFile); errors.Is(err, fs.ErrNotExist) {
		return config, nil
	}
	var last atomic.Pointer[tls.Certificate]
	load := func() error {
		pair, err := tls.LoadX509KeyPair(certFile, filepath.Join(dir, "tls.key"))
		if err == nil {
			last.Store(&pair)
		}
		return err
	}
	if err := load(); err != nil {
		return nil, fmt.Errorf("client: the certificate in %s: %w", dir, err)
	}
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		_ = load() // halfway through a renewal the two files do not match, and the last pair serves
		return last.Load(), nil
	}
	return config, nil
}

// SetToken has the client authenticate with another token from now on, without interrupting
// any call. The endpoints must be https.
func (c *Client) SetToken(token string) {
	header := "Bearer " + token
	c.authorization.Store(&header)
}

// roundTrip sends a request with the client's credentials.
func (c *Client) roundTrip(req *http.Request) (*http.Response, error) {
	if header := c.authorization.Load(); header != nil && req.URL.Scheme == "https" {
		req.Header["Authorization"] = []string{*header}
	}
	return c.http.Do(req)
}

// Right is something that a user may be allowed to do.
type Right string

// The rights. The first four are granted on keys, and none of them implies another.
const (
	RightRead   Right = "read"
	RightWrite  Right = "write"
	RightDelete Right = "delete"
	RightList   Right = "list"
	// RightOperate covers status, metrics, hints and repair, but no key or value.
	RightOperate Right = "operate"
	// RightAdmin covers everything.
	RightAdmin Right = "admin"
)

// Grant gives a user one right.
type Grant struct {
	Right Right `json:"right"`
	// Bucket is a name, or the beginning of names followed by *. It is empty for operate and admin.
	Bucket string `json:"bucket,omitempty"`
	// Prefix limits the right to the keys that begin with it.
	Prefix string `json:"prefix,omitempty"`
}

// Scope is BUCKET or BUCKET/PREFIX, and empty for a right that is not about keys.
func (g Grant) Scope() string {
	if g.Prefix == "" {
		return g.Bucket
	}
	return g.Bucket + "/" + g.Prefix
}

// String is the right and its scope, as the command line takes them.
func (g Grant) String() string {
	if g.Bucket == "" {
		return string(g.Right)
	}
	return string(g.Right) + " " + g.Scope()
}

// ParseGrant is the inverse of [Grant.String]. It checks nothing.
func ParseGrant(s string) Grant {
	right, scope, _ := strings.Cut(s, " ")
	bucket, prefix, _ := strings.Cut(scope, "/")
	return Grant{Right(right), bucket, prefix}
}

// Spread says how far a change of users, tokens, revocations or gossip keys has got.
type Spread struct {
	// Pending names the members that have not confirmed it. Each learns of it within seconds of
	// reaching another. All other members obey it already.
	Pending []string `json:"pending,omitempty"`
}

// FirstAdmin is the user that every cluster begins with. It has no password and no token.
const FirstAdmin = "admin"

// User is a person or a program that the cluster knows.
type User struct {
	Name        string  `json:"name"`
	HasPassword bool    `json:"has_password"`
	Grants      []Grant `json:"grants"`
	Spread
}

// Token describes a bearer token.
type Token struct {
	// ID names the token in lists, revocations and the audit log. It is no secret.
	ID      string `json:"id"`
	User    string `json:"user"`
	Note    string `json:"note,omitempty"`
	Created Time   `json:"created"`
	Expires Time   `json:"expires"`
	// Secret is the token itself. It is set only in the answer that creates it: the cluster keeps a hash.
	Secret string `json:"token,omitempty"`
	Spread
}

// Session says who a node takes the caller for.
type Session struct {
	// Security is the node's level: off, accept, prefer or require.
	Security string `json:"security"`
	// User is empty for a caller without credentials, which only the level require refuses.
	User string `json:"user,omitempty"`
	// Method is token, password, certificate or session.
	Method string  `json:"method,omitempty"`
	Grants []Grant `json:"grants"`
	// Expires is when the token or the session does.
	Expires Time `json:"expires,omitzero"`
	// AgeSeconds is how long ago the node last compared its users and revocations with a majority of the members.
	AgeSeconds int64 `json:"age_seconds"`
}

// Revocation bars every certificate of one key.
type Revocation struct {
	// Fingerprint is the SHA-256 of the public key, 64 hex digits.
	Fingerprint string `json:"fingerprint"`
	Revoked     Time   `json:"revoked"`
}

// GossipKey describes a key that encrypts gossip. The key itself never leaves the nodes.
type GossipKey struct {
	ID      string `json:"id"`
	Created Time   `json:"created"`
	// Primary marks the key that encrypts. The others are only accepted.
	Primary bool `json:"primary"`
}

// Keyring lists the gossip keys, the primary first.
type Keyring struct {
	Keys []GossipKey `json:"keys"`
	Spread
}

// UsersDocument lists users by name.
type UsersDocument struct {
	Users []User `json:"users"`
}

// TokensDocument lists tokens, oldest first.
type TokensDocument struct {
	Tokens []Token `json:"tokens"`
}

// RevocationsDocument lists revoked certificates.
type RevocationsDocument struct {
	Revocations []Revocation `json:"revocations"`
}

// Session asks who the client is taken for, and what it may do.
func (c *Client) Session(ctx context.Context) (*Session, error) {
	return ask[Session](ctx, c, accessCall("session", http.MethodGet, nil, "session"))
}

// Users lists all users. Like the other calls about users, tokens and certificates, it needs [RightAdmin].
func (c *Client) Users(ctx context.Context) (*UsersDocument, error) {
	return ask[UsersDocument](ctx, c, accessCall("users", http.MethodGet, nil, "users"))
}

// CreateUser adds a user without rights or credentials. One that exists stays as it is.
func (c *Client) CreateUser(ctx context.Context, name string) (*User, error) {
	return ask[User](ctx, c, accessCall("create-user", http.MethodPut, nil, "users", name))
}

// RemoveUser ends a user with its grants, password, tokens, sessions and certificates. None of
// them returns if the name is used again.
func (c *Client) RemoveUser(ctx context.Context, name string) (*Spread, error) {
	return ask[Spread](ctx, c, accessCall("remove-user", http.MethodDelete, nil, "users", name).confirm(name))
}

// SetPassword sets a password of 12 to 256 bytes, and ends the sessions of the old one. Users
// who authenticate with their password may change it themselves.
func (c *Client) SetPassword(ctx context.Context, user, password string) (*User, error) {
	return ask[User](ctx, c, accessCall("set-password", http.MethodPut, map[string]any{"password": password}, "users", user, "password"))
}

// RemovePassword ends a user's password and its sessions.
func (c *Client) RemovePassword(ctx context.Context, user string) (*User, error) {
	return ask[User](ctx, c, accessCall("remove-password", http.MethodDelete, nil, "users", user, "password").confirm(user))
}

// Grant gives a user rights: all of them, or after an error none.
func (c *Client) Grant(ctx context.Context, user string, grants ...Grant) (*User, error) {
	return ask[User](ctx, c, accessCall("grant", http.MethodPost, map[string]any{"grants": grants}, "users", user, "grant"))
}

// Revoke takes grants back, exactly as they were given. It wins against a concurrent [Client.Grant].
func (c *Client) Revoke(ctx context.Context, user string, grants ...Grant) (*User, error) {
	return ask[User](ctx, c, accessCall("revoke", http.MethodPost, map[string]any{"grants": grants}, "users", user, "revoke"))
}

// Tokens lists the tokens that are not revoked, including those that expired within the last week.
func (c *Client) Tokens(ctx context.Context) (*TokensDocument, error) {
	return ask[TokensDocument](ctx, c, accessCall("tokens", http.MethodGet, nil, "tokens"))
}

// CreateToken makes a token with a user's rights, for a second up to ten years. If an answer is
// lost, the retry makes another token; nobody knows the first, and it expires like any other.
func (c *Client) CreateToken(ctx context.Context, user string, lifetime time.Duration, note string) (*Token, error) {
	body := map[string]any{"user": user, "seconds": int64(lifetime / time.Second), "note": note}
	return ask[Token](ctx, c, accessCall("create-token", http.MethodPost, body, "tokens"))
}

// RevokeToken ends a token and its sessions. It takes the [Token.ID], or the token itself, of
// which only the ID is sent.
func (c *Client) RevokeToken(ctx context.Context, id string) (*Spread, error) {
	if rest, ok := strings.CutPrefix(id, TokenPrefix); ok {
		id, _, _ = strings.Cut(rest, "_")
	}
	return ask[Spread](ctx, c, accessCall("revoke-token", http.MethodDelete, nil, "tokens", id).confirm(id))
}

// TokenPrefix begins every token, so that scanners can find one that has leaked.
const TokenPrefix = "starling_"

// Revocations lists the revoked certificates.
func (c *Client) Revocations(ctx context.Context) (*RevocationsDocument, error) {
	return ask[RevocationsDocument](ctx, c, accessCall("revocations", http.MethodGet, nil, "revocations"))
}

// RevokeCertificate bars a client's or a node's certificate for good; see [Revocation].
func (c *Client) RevokeCertificate(ctx context.Context, fingerprint string) (*Spread, error) {
	return ask[Spread](ctx, c, accessCall("revoke-certificate", http.MethodPut, nil, "revocations", fingerprint).confirm(fingerprint))
}

// GossipKeys describes the keys that encrypt gossip.
func (c *Client) GossipKeys(ctx context.Context) (*Keyring, error) {
	return ask[Keyring](ctx, c, accessCall("gossip-keys", http.MethodGet, nil, "cluster", "keys"))
}

// RotateGossipKey replaces all gossip keys with a new one while the cluster serves.
func (c *Client) RotateGossipKey(ctx context.Context) (*Keyring, error) {
	return ask[Keyring](ctx, c, accessCall("rotate-gossip-key", http.MethodPost, nil, "cluster", "keys"))
}

// accessTimeout is how long a node may take to tell the others of a change.
const accessTimeout = 8 * time.Second

// accessCall is a request for the path below /v1 that has these segments.
func accessCall(op, method string, body map[string]any, segments ...string) *call {
	k := &call{op: op, method: method, path: "/v1", rawPath: "/v1"}
	for _, s := range segments {
		k.path, k.rawPath = k.path+"/"+s, k.rawPath+"/"+url.PathEscape(s)
	}
	if method != http.MethodGet {
		k.write, k.timeout = true, accessTimeout
	}
	if body != nil {
		k.body, _ = json.Marshal(body) // strings and numbers cannot fail
	}
	return k
}
