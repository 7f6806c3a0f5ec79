package auth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"starling/client/admin"
	"starling/internal/certs"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/auth/registry"
)

// The reasons for rejecting a caller. Every [*Rejection] wraps one of them.
var (
	ErrUnauthenticated = errors.New("unauthenticated")
	ErrForbidden       = errors.New("forbidden")
	// ErrLimited indicates too many recent failed authentication attempts.
	ErrLimited = errors.New("limited")
	// ErrNotReady indicates that this node cannot check credentials right now. Another node may be
	// able to.
	ErrNotReady = errors.New("not_ready")
)

// Rejection is the error for a caller that failed authentication or authorization.
type Rejection struct {
	// Kind is one of this package's sentinel errors.
	Kind error
	// Detail is the message for the caller, in complete sentences.
	Detail string
	// Reason is the message for the audit log. It may reveal more than Detail.
	Reason string
}

// Error implements error.
func (r *Rejection) Error() string { return r.Detail }

// Unwrap returns Kind.
func (r *Rejection) Unwrap() error { return r.Kind }

// Options configure a [Guard]. With the zero Options, security is off and nothing is audited.
type Options struct {
	// Certs provides the node's certificates and security level. If it is set, all fields in the
	// next group are required.
	Certs *certs.Source

	Self  ring.NodeID
	Peers rpc.Caller
	// Saved is the data most recently passed to Save, or nil on the first start.
	Saved []byte
	Save  func([]byte) error
	// Members returns the other members, sorted by ID. Alive reports whether the failure detector
	// considers a member alive.
	Members func() []ring.NodeID
	Alive   func(ring.NodeID) bool
	// Changed is called with the new registry after every change, before the change is
	// acknowledged. Calls are serialized.
	Changed func(*registry.Registry)

	Audit   *Audit
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// Guard authenticates and authorizes callers, and maintains this node's replica of the registry. It
// is safe for concurrent use.
type Guard struct {
	opts            Options
	current         atomic.Pointer[registry.Registry]
	open            atomic.Bool
	reportedRevoked sync.Map // Fingerprints that peers reported as revoked. See FetchRevocations.
	passwords       *passwordVerifier
	rejections      *prometheus.CounterVec
	anonymous       prometheus.Counter
	uses            useLog

	commitMu sync.Mutex // Held from reading the registry until its successor is published.
	unsaved  bool

	debtsMu sync.Mutex // Acquired after commitMu.
	debts   map[debt]bool

	syncedAt   atomic.Pointer[time.Time] // The time of the last sync with a majority. See Age.
	lastPullMu sync.Mutex
	lastPull   map[ring.NodeID]time.Time // The start time of the last successful pull from each member.
}

// New returns a Guard whose registry is loaded from o.Saved.
func New(o Options) (*Guard, error) {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))

	g := &Guard{opts: o, lastPull: map[ring.NodeID]time.Time{}, debts: map[debt]bool{}}
	if o.Certs != nil {
		g.passwords = newPasswordVerifier()
	}
	if err := g.load(); err != nil {
		return nil, err
	}

	g.register(o.Metrics)
	return g, nil
}

func (g *Guard) register(metrics prometheus.Registerer) {
	factory := promauto.With(metrics)
	g.rejections = factory.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_access_refusals_total",
		Help: "Requests and connections rejected because of their credentials or rights, by reason.",
	}, []string{"reason"})

	for _, kind := range []error{ErrUnauthenticated, ErrForbidden, ErrLimited, ErrNotReady} {
		g.rejections.WithLabelValues(kind.Error())
	}

	g.anonymous = factory.NewCounter(prometheus.CounterOpts{
		Name: "starling_access_anonymous_total",
		Help: "Requests without credentials that were allowed because the security level is accept or prefer.",
	})

	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_access_age_seconds",
		Help: "Time since this node last compared users and revocations with a majority of the members, or with " +
			"four others in a large cluster; 0 without security.",
	}, func() float64 { return g.Age().Seconds() })
}

// Certs returns the node's certificates and security level, or nil if security is off.
func (g *Guard) Certs() *certs.Source { return g.opts.Certs }

// Registry returns this node's current registry.
func (g *Guard) Registry() *registry.Registry { return g.current.Load() }

// Credentials holds the credentials that a caller presented. Only the first kind that is set is
// checked. For example, a valid certificate does not make up for an invalid token.
type Credentials struct {
	Token          string
	User, Password string
	Session        string
	Certificate    *certs.Peer
}

// Method is an authentication method.
type Method string

// The authentication methods.
const (
	ByToken       Method = "token"
	ByPassword    Method = "password"
	BySession     Method = "session"
	ByCertificate Method = "certificate"
	ByAccessKey   Method = "access key"
	// ByRelay means that another member has authenticated the user; see [Guard.IdentifyRelayed].
	ByRelay Method = "relay"
)

// Caller identifies the client behind a request. The front end sets From and Action, and
// [Guard.Identify] sets the other fields. A front end may keep a Caller for the lifetime of a
// connection.
type Caller struct {
	// From is the remote host:port.
	From string
	// Action names the requested operation in the audit log, for example by its route. It must not
	// contain a key.
	Action string

	// User and Method are empty for a caller without credentials.
	User   string
	Method Method

	// credential is a snapshot of the record that authenticated the caller, or nil if there is
	// none.
	credential  *registry.Record
	certificate *certs.Peer
}

// Expires returns the expiry time of the caller's token or session. It returns the zero time for
// other methods.
func (c *Caller) Expires() time.Time {
	if c.credential == nil || c.credential.ExpiresMS == 0 {
		return time.Time{}
	}
	return time.UnixMilli(c.credential.ExpiresMS)
}

// Credential returns the ID of the caller's token or session, or the fingerprint of its
// certificate.
func (c *Caller) Credential() string {
	switch {
	case c.certificate != nil:
		return c.certificate.Fingerprint
	case c.credential != nil && c.Method != ByPassword && c.Method != ByRelay:
		return c.credential.Name
	}
	return ""
}

// Identify authenticates a caller and fills in c. If it returns an error, which is always a
// [*Rejection], the caller must not be allowed to do anything. Credentials are ignored while
// security is off.
func (g *Guard) Identify(ctx context.Context, c *Caller, creds Credentials) error {
	if g.opts.Certs == nil {
		return nil
	}

	*c = Caller{From: c.From, Action: c.Action}
	reg := g.Registry()
	var rejection *Rejection
	switch {
	case creds.Token != "":
		c.Method = ByToken
		rejection = g.verifySecret(reg, c, registry.Token, creds.Token)
	case creds.User != "" || creds.Password != "":
		c.Method = ByPassword
		rejection = g.passwords.verify(ctx, reg, c, creds)
	case creds.Session != "":
		c.Method = BySession
		rejection = g.verifySecret(reg, c, registry.Session, creds.Session)
	case creds.Certificate != nil:
		user := reg.Get(registry.Key{Kind: registry.User, Name: creds.Certificate.User()})
		c.Method = ByCertificate
		c.certificate = creds.Certificate
		c.credential = &user
		if c.certificate.Verify() == nil {
			c.User = user.Name
		}
	case g.opts.Certs.Level() < certs.Require:
		g.anonymous.Inc()
	}

	if rejection == nil || !g.open.Load() {
		rejection = g.checkCredential(reg, c)
	}
	return g.Reject(c, rejection)
}

// IdentifyRelayed fills in c for a request that another member has authenticated as user. An empty
// user stands for a caller without credentials. Later checks reject a user that this node does not
// know, or that has been removed.
func (g *Guard) IdentifyRelayed(c *Caller, user string) {
	if g.opts.Certs != nil && user != "" {
		c.User = user
		c.Method = ByRelay
		c.credential = new(g.Registry().Get(registry.Key{Kind: registry.User, Name: user}))
	}
}

// checkCredential returns a rejection if the caller's credential is not currently valid, and nil
// otherwise. It records the use of the credential, because every operation passes through here.
func (g *Guard) checkCredential(reg *registry.Registry, c *Caller) *Rejection {
	g.recordUse(c)
	switch {
	case c.Method == "" && g.opts.Certs.Level() < certs.Require:
		return nil
	case c.Method == "":
		return unauthenticated("no credentials",
			"Authentication is required. Provide a token, a user name and password, or a client certificate.")
	case !g.open.Load():
		return &Rejection{
			ErrNotReady,
			"This node cannot check credentials because it has not joined its cluster yet. " +
				"Try another node, or retry later.",
			"not ready",
		}
	case c.credential == nil:
		return badCredential(c.Method)
	case c.certificate != nil:
		return g.checkCertificate(reg, c)
	case !isStillValid(reg, c.credential):
		return unauthenticated("revoked", "The %s has been revoked or is no longer valid.", c.Method)
	case c.credential.Expired(time.Now()):
		return unauthenticated("expired", "The %s expired at %s.", c.Method, c.Expires().UTC().Format(time.RFC3339))
	}

	return nil
}

// isStillValid reports whether the record has not been revoked since snapshot was taken.
func isStillValid(reg *registry.Registry, snapshot *registry.Record) bool {
	latest := reg.Get(snapshot.Key)
	return reg.InForce(latest) && latest.CurrentGeneration() == snapshot.CurrentGeneration()
}

func (g *Guard) checkCertificate(reg *registry.Registry, c *Caller) *Rejection {
	cert, user := c.certificate, c.credential
	switch err := cert.Verify(); {
	case err != nil:
		return unauthenticated(err.Error(), "The client certificate was rejected: %v.", err)
	case g.Revoked(cert):
		return unauthenticated("revoked", "The certificate of %s was revoked.", cert)
	case user.Name == "":
		return unauthenticated("not a user's certificate",
			"The certificate of %s is a node certificate or has no common name. "+
				"Use a certificate from starling cert client, or a token.",
			cert)
	case user.Name == admin.FirstAdmin && cert.HasExternalCA():
		// This user is created automatically, and a corporate CA may have issued certificates named
		// "admin" to unrelated people.
		return unauthenticated("foreign certificate for the first admin",
			"A certificate from an external CA cannot authenticate the user %s. "+
				"Create another admin with starling user recover.",
			user.Name)
	case c.User == "" || !isStillValid(reg, user):
		return unauthenticated("no such user",
			"The certificate is valid, but there is no user %s. An admin can add it with starling user create.",
			cert)
	case cert.IssuedAt().Before(user.RevokedAt().Truncate(time.Second)):
		return unauthenticated("revoked",
			"The certificate of %s was issued before a user with that name was removed. Request a new certificate.",
			cert)
	}

	return nil
}

// Revoked reports whether a client or node certificate has been revoked.
func (g *Guard) Revoked(cert *certs.Peer) bool {
	_, reported := g.reportedRevoked.Load(cert.Fingerprint)
	return reported || g.Registry().Has(registry.Key{Kind: registry.Certificate, Name: cert.Fingerprint})
}

func unauthenticated(reason, format string, args ...any) *Rejection {
	return &Rejection{ErrUnauthenticated, fmt.Sprintf(format, args...), reason}
}

// anonymousGrants are the grants of a caller without credentials when the security level is below
// "require".
var anonymousGrants = registry.Grants{{Right: admin.RightAdmin}}

// Grants returns the caller's current grants, or a [*Rejection] if its credential is no longer
// valid. Use it to filter responses down to the items that the caller may see.
func (g *Guard) Grants(c *Caller) (registry.Grants, error) {
	reg := g.Registry()
	if rejection := g.checkCredential(reg, c); rejection != nil {
		return nil, g.Reject(c, rejection)
	}
	if c.Method == "" {
		return anonymousGrants, nil
	}
	return reg.Grants(c.User), nil
}

// Check returns nil if the caller currently has the given right on a key, and a [*Rejection]
// otherwise. For the operate, backup and admin rights, bucket and key must be empty.
func (g *Guard) Check(c *Caller, right admin.Right, bucket, key string) error {
	grants, err := g.Grants(c)
	if err != nil || grants.Allows(right, bucket, key) {
		return err
	}
	return g.forbid(c, right, bucket)
}

// AuthorizeList authorizes a listing of the keys that start with prefix. The caller's grants may
// cover only some of those keys, so AuthorizeList returns the prefixes of the keys that the caller
// may list. If values is set, the caller must also be allowed to read them. On success the result
// is non-empty and sorted, and its prefixes do not overlap.
func (g *Guard) AuthorizeList(c *Caller, bucket, prefix string, values bool) ([]string, error) {
	grants, err := g.Grants(c)
	if err != nil {
		return nil, err
	}

	parts := grants.Narrow(admin.RightList, bucket, []string{prefix})
	if len(parts) == 0 {
		return nil, g.forbid(c, admin.RightList, bucket)
	}
	if values {
		parts = grants.Narrow(admin.RightRead, bucket, parts)
		if len(parts) == 0 {
			return nil, g.forbid(c, admin.RightRead, bucket)
		}
	}

	return parts, nil
}

// CheckIndexes authorizes the use of a bucket's indexes, which requires the rights to list and read
// the whole bucket. An index is not sorted by key, so even the time that a query takes would reveal
// something about the fields of other keys.
func (g *Guard) CheckIndexes(c *Caller, bucket string) error {
	if err := g.Check(c, admin.RightList, bucket, ""); err != nil {
		return err
	}
	return g.Check(c, admin.RightRead, bucket, "")
}

// MayList reports whether the caller may list a whole bucket, and so may learn its size.
func (g *Guard) MayList(c *Caller, bucket string) bool {
	grants, err := g.Grants(c)
	return err == nil && grants.Allows(admin.RightList, bucket, "")
}

// CheckBucket returns nil if the caller has at least one right on some key of the bucket, and a
// [*Rejection] otherwise.
func (g *Guard) CheckBucket(c *Caller, bucket string) error {
	grants, err := g.Grants(c)
	if err != nil || grants.AllowsAny(bucket) {
		return err
	}

	return g.Reject(c, &Rejection{
		ErrForbidden,
		fmt.Sprintf("User %s has no rights on bucket %s. An admin can grant them with starling user grant.",
			c.User, bucket),
		"no rights in " + bucket,
	})
}

func (g *Guard) forbid(c *Caller, right admin.Right, bucket string) error {
	missing := admin.Grant{Right: right, Bucket: bucket}
	detail := fmt.Sprintf(
		"User %s does not have permission for this operation. An admin can grant it with: starling user grant %[1]s %s",
		c.User, missing)

	if bucket != "" {
		detail += "[/PREFIX]"
	} else if right == admin.RightAdmin {
		detail = fmt.Sprintf(
			"This operation requires the admin right, which user %s does not have. "+
				"If no admin is left, see starling user recover.",
			c.User)
	}

	return g.Reject(c, &Rejection{ErrForbidden, detail, "lacks " + missing.String()})
}

// Reject counts r in the metrics, records it in the audit log, and returns it. It returns nil if r
// is nil. Front ends also call it for rejections that they create themselves.
func (g *Guard) Reject(c *Caller, r *Rejection) error {
	if r == nil {
		return nil
	}
	g.rejections.WithLabelValues(r.Kind.Error()).Inc()
	g.opts.Audit.recordRejection(c, r.Reason)
	return r
}

// RejectPeer counts and audits a connection that was rejected during or after its TLS handshake.
// peer may be nil.
func (g *Guard) RejectPeer(c Caller, peer *certs.Peer, cause error) {
	c.certificate = peer
	if peer != nil {
		c.Method = ByCertificate
	}
	// The connection is unusable, so the error cannot be sent to the peer.
	_ = g.Reject(&c, &Rejection{Kind: ErrUnauthenticated, Reason: cause.Error()})
}

// AuditAction records an administrative action on subject in the audit log. failure is the reason
// why the action failed, or empty if it succeeded.
func (g *Guard) AuditAction(c *Caller, subject, failure string) {
	trusted := g.Registry().Grants(c.User).Allows(admin.RightOperate, "", "")
	g.opts.Audit.recordAction(c, subject, failure, trusted && failure == "")
}
