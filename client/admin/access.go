package admin

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"time"

	"starling/client"
	"starling/client/internal/bridge"
)

// Right is a permission that can be granted to a user.
type Right string

// The rights that can be granted. The first five apply to keys, and none of them implies another.
const (
	RightRead   Right = "read"
	RightWrite  Right = "write"
	RightDelete Right = "delete"
	RightList   Right = "list"
	// RightScript allows Redis scripts on a key. Each command in a script also needs its own
	// rights.
	RightScript Right = "script"
	// RightOperate gives access to status, metrics, hints and repair, but not to keys or values.
	RightOperate Right = "operate"
	// RightBackup allows taking and listing backups, but not verifying, pruning or restoring them.
	RightBackup Right = "backup"
	// RightAdmin allows every operation.
	RightAdmin Right = "admin"
)

// Grant gives a user one right.
type Grant struct {
	Right Right `json:"right"`
	// Bucket is a bucket name, or a name prefix followed by "*". It is not allowed with
	// [RightOperate], [RightBackup] and [RightAdmin].
	Bucket string `json:"bucket,omitempty"`
	// Prefix limits the right to the keys that begin with it.
	Prefix string `json:"prefix,omitempty" schema:"maxLength: 256"`
}

// Scope returns the grant's scope as BUCKET or BUCKET/PREFIX. It returns "" for a right that does
// not apply to keys.
func (g Grant) Scope() string {
	if g.Prefix == "" {
		return g.Bucket
	}
	return g.Bucket + "/" + g.Prefix
}

// String formats the right and its scope in the syntax of the command line.
func (g Grant) String() string {
	if g.Bucket == "" {
		return string(g.Right)
	}
	return string(g.Right) + " " + g.Scope()
}

// ParseGrant is the inverse of [Grant.String]. It does not validate its input.
func ParseGrant(s string) Grant {
	right, scope, _ := strings.Cut(s, " ")
	bucket, prefix, _ := strings.Cut(scope, "/")
	return Grant{Right(right), bucket, prefix}
}

// Propagation reports which members have yet to receive a change to users, tokens or gossip keys.
//
// A call that revokes a user, grant, password, token or certificate leaves no such member. It
// delivers the revocation directly to the members that are cut off from the others, and otherwise
// fails with a [client.Problem] whose field Revocation names them.
type Propagation struct {
	// Pending names the members that have not confirmed the change. Each of them receives it within
	// seconds of reaching another member. All other members already enforce it.
	Pending []string `json:"pending,omitempty" schema:"PendingMembers"`
}

// FirstAdmin is the name of the user that exists in every new cluster. It initially has no password
// and no token.
const FirstAdmin = "admin"

// User is an account for a person or a program.
type User struct {
	Name        string  `json:"name"`
	HasPassword bool    `json:"has_password"`
	Grants      []Grant `json:"grants"`
	Propagation
}

// Token describes a bearer token, or an access key.
type Token struct {
	// ID identifies the token in listings, revocations and the audit log. It is not secret.
	ID      string      `json:"id"`
	User    string      `json:"user"`
	Note    string      `json:"note,omitempty"`
	Created client.Time `json:"created"`
	Expires client.Time `json:"expires"`
	// IsAccessKey is true if the token signs requests to the DynamoDB API. Its ID is then the
	// access key ID, and its secret is the secret access key. It is not valid as a bearer token.
	IsAccessKey bool `json:"access_key,omitempty"`
	// Secret is the bearer token itself. It is set only in the response that creates the token.
	Secret string `json:"token,omitempty"`
	Propagation
}

// Session describes the caller's identity and permissions, as determined by one node.
type Session struct {
	// Security is the node's security level: "off", "accept", "prefer" or "require".
	Security string `json:"security" schema:"enum: ['off', accept, prefer, require]"`
	// User is empty if the caller sent no credentials. Such callers are rejected only at the level
	// "require".
	User string `json:"user,omitempty"`
	// Method is the authentication method: "token", "password", "certificate" or "session".
	Method string  `json:"method,omitempty" schema:"enum: [token, password, certificate, session]"`
	Grants []Grant `json:"grants"`
	// Expires is the expiry time of the token or session.
	Expires client.Time `json:"expires,omitzero"`
	// AgeSeconds is the time since the node last synchronized its users and revocations with a
	// majority of the members.
	AgeSeconds int64 `json:"age_seconds"`
}

// Revocation records that all certificates for one public key are revoked.
type Revocation struct {
	// Fingerprint is the SHA-256 of the public key, 64 hex digits.
	Fingerprint string      `json:"fingerprint"`
	Revoked     client.Time `json:"revoked"`
}

// GossipKey describes a key that encrypts gossip. The key itself never leaves the nodes.
type GossipKey struct {
	ID      string      `json:"id"`
	Created client.Time `json:"created"`
	// Primary is set for the key that encrypts outgoing messages. The other keys are used only to
	// decrypt.
	Primary bool `json:"primary"`
}

// Keyring lists the gossip keys, the primary first.
type Keyring struct {
	Keys []GossipKey `json:"keys"`
	Propagation
}

// UsersDocument lists users, sorted by name.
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

// Session returns the identity and permissions of the client's credentials.
func (c *Client) Session(ctx context.Context) (*Session, error) {
	return callJSON[Session](ctx, c, newAccessCall("session", http.MethodGet, nil, "session"))
}

// Users lists all users. Like the other methods that manage users, tokens and certificates, it
// requires [RightAdmin].
func (c *Client) Users(ctx context.Context) (*UsersDocument, error) {
	return callJSON[UsersDocument](ctx, c, newAccessCall("users", http.MethodGet, nil, "users"))
}

// CreateUser adds a user with no rights or credentials. If the user already exists, it is left
// unchanged.
func (c *Client) CreateUser(ctx context.Context, name string) (*User, error) {
	return callJSON[User](ctx, c, newAccessCall("create-user", http.MethodPut, nil, "users", name))
}

// RemoveUser deletes a user and revokes the user's grants, password, tokens, sessions and
// certificates. They stay revoked if a user of the same name is created later.
func (c *Client) RemoveUser(ctx context.Context, name string) (*Propagation, error) {
	return callRevoking[Propagation](ctx, c,
		confirm(name, newAccessCall("remove-user", http.MethodDelete, nil, "users", name)))
}

// SetPassword sets a user's password, which must be 12 to 256 bytes long, and ends the sessions
// that were opened with the old password. Users who authenticate with a password may change their
// own.
func (c *Client) SetPassword(ctx context.Context, user, password string) (*User, error) {
	return callRevoking[User](ctx, c,
		newAccessCall("set-password", http.MethodPut, map[string]any{"password": password}, "users", user, "password"))
}

// RemovePassword removes a user's password and ends the sessions that were opened with it.
func (c *Client) RemovePassword(ctx context.Context, user string) (*User, error) {
	return callRevoking[User](ctx, c,
		confirm(user, newAccessCall("remove-password", http.MethodDelete, nil, "users", user, "password")))
}

// Grant gives rights to a user. It applies either all of the grants or none.
func (c *Client) Grant(ctx context.Context, user string, grants ...Grant) (*User, error) {
	return callJSON[User](ctx, c,
		newAccessCall("grant", http.MethodPost, map[string]any{"grants": grants}, "users", user, "grant"))
}

// Revoke removes grants from a user. Each must exactly match a grant that was given. A revocation
// takes precedence over a concurrent [Client.Grant].
func (c *Client) Revoke(ctx context.Context, user string, grants ...Grant) (*User, error) {
	return callRevoking[User](ctx, c,
		newAccessCall("revoke", http.MethodPost, map[string]any{"grants": grants}, "users", user, "revoke"))
}

// Tokens lists the tokens that are not revoked, including those that expired within the last week.
func (c *Client) Tokens(ctx context.Context) (*TokensDocument, error) {
	return callJSON[TokensDocument](ctx, c, newAccessCall("tokens", http.MethodGet, nil, "tokens"))
}

// CreateToken creates a token that has the user's rights. The lifetime must be between one second
// and ten years. If a response is lost, the retry creates a second token. The secret of the first
// is never revealed, and that token expires normally.
func (c *Client) CreateToken(ctx context.Context, user string, lifetime time.Duration, note string) (*Token, error) {
	body := map[string]any{"user": user, "seconds": int64(lifetime / time.Second), "note": note}
	return callJSON[Token](ctx, c, newAccessCall("create-token", http.MethodPost, body, "tokens"))
}

// CreateAccessKey is like [Client.CreateToken], but creates an access key for the DynamoDB API.
func (c *Client) CreateAccessKey(
	ctx context.Context, user string, lifetime time.Duration, note string,
) (*Token, error) {
	body := map[string]any{"user": user, "seconds": int64(lifetime / time.Second), "note": note, "access_key": true}
	return callJSON[Token](ctx, c, newAccessCall("create-token", http.MethodPost, body, "tokens"))
}

// RevokeToken revokes a token and ends the sessions that were opened with it. The argument is
// either the [Token.ID] or the token itself. In both cases only the ID is sent.
func (c *Client) RevokeToken(ctx context.Context, id string) (*Propagation, error) {
	if rest, ok := strings.CutPrefix(id, TokenPrefix); ok {
		id, _, _ = strings.Cut(rest, "_")
	}
	return callRevoking[Propagation](ctx, c,
		confirm(id, newAccessCall("revoke-token", http.MethodDelete, nil, "tokens", id)))
}

// TokenPrefix is the prefix of every token. It lets secret scanners detect leaked tokens.
const TokenPrefix = "starling_"

// Revocations lists the revoked certificates.
func (c *Client) Revocations(ctx context.Context) (*RevocationsDocument, error) {
	return callJSON[RevocationsDocument](ctx, c, newAccessCall("revocations", http.MethodGet, nil, "revocations"))
}

// RevokeCertificate permanently revokes a client or node certificate. See [Revocation] for the
// format of the fingerprint.
func (c *Client) RevokeCertificate(ctx context.Context, fingerprint string) (*Propagation, error) {
	return callRevoking[Propagation](ctx, c,
		confirm(fingerprint, newAccessCall("revoke-certificate", http.MethodPut, nil, "revocations", fingerprint)))
}

// GossipKeys describes the keys that encrypt gossip.
func (c *Client) GossipKeys(ctx context.Context) (*Keyring, error) {
	return callJSON[Keyring](ctx, c, newAccessCall("gossip-keys", http.MethodGet, nil, "cluster", "keys"))
}

// RotateGossipKey replaces all gossip keys with a new key. The cluster keeps serving requests
// during the rotation.
func (c *Client) RotateGossipKey(ctx context.Context) (*Keyring, error) {
	return callJSON[Keyring](ctx, c, newAccessCall("rotate-gossip-key", http.MethodPost, nil, "cluster", "keys"))
}

// accessTimeout is how long a node may take to propagate an access change to the other members.
const accessTimeout = 8 * time.Second

// newAccessCall builds a request for the path made of "/v1" and the given segments.
func newAccessCall(op, method string, body any, segments ...string) *bridge.Call {
	k := &bridge.Call{Op: op, Method: method, Path: "/v1", RawPath: "/v1", Body: body}
	for _, s := range segments {
		k.Path, k.RawPath = k.Path+"/"+s, k.RawPath+"/"+url.PathEscape(s)
	}

	if method != http.MethodGet {
		k.Write, k.Timeout = true, accessTimeout
	}
	return k
}

// RestoredUsers describes what a restore did with the users of a backup. All lists are sorted.
type RestoredUsers struct {
	Added []RestoredUser `json:"added,omitempty"`
	// Existing names the users that the cluster already has, and Removed those that it has removed.
	// The restore changed neither.
	Existing []string `json:"existing,omitempty"`
	Removed  []string `json:"removed,omitempty"`
	// RevokedUsers names the users that had been removed from the backup's cluster, and
	// RevokedCertificates holds the fingerprints that it had revoked. They are now revoked here
	// too.
	RevokedUsers        []string `json:"revoked_users,omitempty"`
	RevokedCertificates []string `json:"revoked_certificates,omitempty"`
	// NotRevoked names the users that had been removed from the backup's cluster, but exist in this
	// one. They keep their access. [FirstAdmin] is the usual case, because every cluster starts
	// with it.
	NotRevoked []string `json:"not_revoked,omitempty"`
}

// RestoredUser is a user that a restore has added.
type RestoredUser struct {
	Name   string  `json:"name"`
	Grants []Grant `json:"grants,omitempty"`
	// Password is true if the user's password was restored. Tokens holds the IDs of its tokens.
	Password bool     `json:"password,omitempty"`
	Tokens   []string `json:"tokens,omitempty"`
}
