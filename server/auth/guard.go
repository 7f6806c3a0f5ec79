package auth

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/client"
	"starling/internal/certs"
	"starling/internal/rpc"
	"starling/ring"
	"starling/server/auth/registry"
)

// Why a caller is refused. A [*Refusal] wraps one of these.
var (
	ErrUnauthenticated = errors.New("unauthenticated")
	ErrForbidden       = errors.New("forbidden")
	// ErrLimited means that too many credentials were wrong lately.
	ErrLimited = errors.New("limited")
	// ErrNotReady means that this node cannot tell now; another may.
	ErrNotReady = errors.New("not_ready")
)

// Refusal is the answer to a caller that may not do what it asked for.
type Refusal struct {
	// Kind is one of this package's errors.
	Kind error
	// Detail is what the caller is told, in whole sentences.
	Detail string
	// Reason is what the audit log is told, which may be more.
	Reason string
}

// Error implements error.
func (r *Refusal) Error() string { return r.Detail }

// Unwrap returns Kind.
func (r *Refusal) Unwrap() error { return r.Kind }

// Options configure a [Guard]. With the zero Options, security is off and nothing is audited.
type Options struct {
	// Certs has the node's level of security. All of the next group are required with it.
	Certs *certs.Source

	Self  ring.NodeID
	Peers rpc.Caller
	// Saved is what Save was given last; nil at first.
	Saved []byte
	Save  func([]byte) error
	// Members lists the other members by ID, and Alive is the failure detector's opinion of one.
	Members func() []ring.NodeID
	Alive   func(ring.NodeID) bool
	// Changed hears of the registry whenever it has changed, one call at a time, before
	// the change is confirmed to anyone.
	Changed func(*registry.Registry)

	Audit   *Audit
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// Guard authenticates and authorizes callers, and keeps the registry. It is safe for concurrent use.
type Guard struct {
	opts      Options
	known     atomic.Pointer[registry.Registry]
	open      atomic.Bool
	accused   sync.Map // fingerprints; see AskWhoIsRevoked
	passwords *passwords
	refusals  *prometheus.CounterVec
	anonymous prometheus.Counter

	commitMu sync.Mutex // held from reading the registry to publishing its successor
	unsaved  bool

	asOf    atomic.Pointer[time.Time] // see Age
	heardMu sync.Mutex
	heard   map[ring.NodeID]time.Time // when the last good pull from each member began
}

// New makes a guard of what was saved.
func New(o Options) (*Guard, error) {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	g := &Guard{opts: o, heard: map[ring.NodeID]time.Time{}}
	if o.Certs != nil {
		g.passwords = newPasswords()
	}
	if err := g.load(); err != nil {
		return nil, err
	}
	return g, g.register(o.Metrics)
}

func (g *Guard) register(metrics prometheus.Registerer) error {
	g.refusals = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "starling_access_refusals_total", Help: "Requests and connections that were refused for their credentials or rights, by reason.",
	}, []string{"reason"})
	for _, kind := range []error{ErrUnauthenticated, ErrForbidden, ErrLimited, ErrNotReady} {
		g.refusals.WithLabelValues(kind.Error())
	}
	g.anonymous = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "starling_access_anonymous_total", Help: "Requests without credentials that were let in because security is accept or prefer.",
	})
	if metrics == nil {
		return nil
	}
	age := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "starling_access_age_seconds", Help: "Time since this node last compared users and revocations with a majority of the members.",
	}, func() float64 { return g.Age().Seconds() })
	return errors.Join(metrics.Register(g.refusals), metrics.Register(g.anonymous), metrics.Register(age))
}

// Certs is the node's certificate and level; nil while security is off.
func (g *Guard) Certs() *certs.Source { return g.opts.Certs }

// Registry is what this node knows now.
func (g *Guard) Registry() *registry.Registry { return g.known.Load() }

// Credentials are what a caller has presented. The first of them that is set counts: a wrong
// token is not made good by a certificate.
type Credentials struct {
	Token          string
	User, Password string
	Session        string
	Certificate    *certs.Peer
}

// Method is how a caller has authenticated.
type Method string

// The methods.
const (
	ByToken       Method = "token"
	ByPassword    Method = "password"
	BySession     Method = "session"
	ByCertificate Method = "certificate"
)

// Caller is who asks. The door sets From and Action, and [Guard.Identify] the rest. A door may
// keep it for as long as a connection lasts.
type Caller struct {
	// From is the remote host:port.
	From string
	// Action names what is being asked for in the audit log, such as a route. It has no key in it.
	Action string

	// User and Method are empty for a caller without credentials.
	User   string
	Method Method

	// credential is the record that vouched for the caller, as it was then; nil if none did.
	credential  *registry.Record
	certificate *certs.Peer
}

// Expires is when the caller's token or session ends; zero for other methods.
func (c *Caller) Expires() time.Time {
	if c.credential == nil || c.credential.ExpiresMS == 0 {
		return time.Time{}
	}
	return time.UnixMilli(c.credential.ExpiresMS)
}

// Credential is the ID of the caller's token or session, or the fingerprint of its certificate.
func (c *Caller) Credential() string {
	switch {
	case c.certificate != nil:
		return c.certificate.Fingerprint
	case c.credential != nil && c.Method != ByPassword:
		return c.credential.Name
	}
	return ""
}

// Identify finds out who a caller is. After an error, which is a [*Refusal], the caller may do
// nothing. While security is off, credentials are ignored.
func (g *Guard) Identify(ctx context.Context, c *Caller, with Credentials) error {
	if g.opts.Certs == nil {
		return nil
	}
	*c = Caller{From: c.From, Action: c.Action}
	known := g.Registry()
	var refusal *Refusal
	switch {
	case with.Token != "":
		c.Method = ByToken
		refusal = g.bySecret(known, c, registry.Token, with.Token)
	case with.User != "" || with.Password != "":
		c.Method = ByPassword
		refusal = g.passwords.verify(ctx, known, c, with)
	case with.Session != "":
		c.Method = BySession
		refusal = g.bySecret(known, c, registry.Session, with.Session)
	case with.Certificate != nil:
		user := known.Get(registry.Key{Kind: registry.User, Name: with.Certificate.User()})
		c.Method, c.certificate, c.credential = ByCertificate, with.Certificate, &user
		if c.certificate.Verify() == nil {
			c.User = user.Name
		}
	case g.opts.Certs.Level() < certs.Require:
		g.anonymous.Inc()
	}
	if refusal == nil || !g.open.Load() {
		refusal = g.standing(known, c)
	}
	return g.Refuse(c, refusal)
}

// standing says why a caller's credential is not good now.
func (g *Guard) standing(known *registry.Registry, c *Caller) *Refusal {
	switch {
	case c.Method == "" && g.opts.Certs.Level() < certs.Require:
		return nil
	case c.Method == "":
		return unauthenticated("no credentials", "This needs credentials: a token, a user and password, or a client certificate.")
	case !g.open.Load():
		return &Refusal{ErrNotReady, "This node has not joined its cluster yet, so it cannot check credentials. Try another node, or this one later.", "not ready"}
	case c.credential == nil:
		return wrong(c.Method)
	case c.certificate != nil:
		return g.certificateStanding(known, c)
	case !stillInForce(known, c.credential):
		return unauthenticated("revoked", "The %s was revoked, or has been ended.", c.Method)
	case c.credential.Expired(time.Now()):
		return unauthenticated("expired", "The %s expired at %s.", c.Method, c.Expires().UTC().Format(time.RFC3339))
	}
	return nil
}

// stillInForce reports whether a record was not revoked since a copy was taken of it.
func stillInForce(known *registry.Registry, was *registry.Record) bool {
	is := known.Get(was.Key)
	return known.InForce(is) && is.Current() == was.Current()
}

func (g *Guard) certificateStanding(known *registry.Registry, c *Caller) *Refusal {
	cert, user := c.certificate, c.credential
	switch err := cert.Verify(); {
	case err != nil:
		return unauthenticated(err.Error(), "The client was not accepted: %v.", err)
	case g.Revoked(cert):
		return unauthenticated("revoked", "The certificate of %s was revoked.", cert)
	case user.Name == "":
		return unauthenticated("not a user's certificate", "The certificate of %s is a node's, or has no common name. Use one from starling cert client, or a token.", cert)
	case user.Name == client.FirstAdmin && cert.HasExternalCA():
		// This user exists without anybody having decided so, and a company's CA may have many an "admin".
		return unauthenticated("foreign certificate for the first admin", "A certificate from another CA never stands for the user %s. Make an admin with starling user recover.", user.Name)
	case c.User == "" || !stillInForce(known, user):
		return unauthenticated("no such user", "The certificate is valid, but there is no user %s. An admin can add it with starling user create.", cert)
	case cert.Issued().Before(user.Revoked().Truncate(time.Second)):
		return unauthenticated("revoked", "The certificate of %s was issued before a user of that name was removed. Get a new one.", cert)
	}
	return nil
}

// Revoked reports whether a client's or a node's certificate is.
func (g *Guard) Revoked(cert *certs.Peer) bool {
	_, accused := g.accused.Load(cert.Fingerprint)
	return accused || g.Registry().Has(registry.Key{Kind: registry.Certificate, Name: cert.Fingerprint})
}

func unauthenticated(reason, format string, args ...any) *Refusal {
	return &Refusal{ErrUnauthenticated, fmt.Sprintf(format, args...), reason}
}

// everything is what a caller without credentials may do below the level require.
var everything = registry.Grants{{Right: client.RightAdmin}}

// Grants returns what a caller may do now, or a [*Refusal] if its credential is no longer good.
// It is for leaving out of an answer what the caller may not see.
func (g *Guard) Grants(c *Caller) (registry.Grants, error) {
	known := g.Registry()
	if refusal := g.standing(known, c); refusal != nil {
		return nil, g.Refuse(c, refusal)
	}
	if c.Method == "" {
		return everything, nil
	}
	return known.Grants(c.User), nil
}

// Check is nil if a caller has a right on a key now, and a [*Refusal] otherwise. For operate and
// admin, bucket and key are empty.
func (g *Guard) Check(c *Caller, right client.Right, bucket, key string) error {
	grants, err := g.Grants(c)
	if err != nil || grants.Allow(right, bucket, key) {
		return err
	}
	return g.forbid(c, right, bucket)
}

// Listable is Check for a listing of the keys with a prefix. It returns the parts that the caller
// may list, and also read if values is set: at least one prefix, sorted, none within another.
func (g *Guard) Listable(c *Caller, bucket, prefix string, values bool) ([]string, error) {
	grants, err := g.Grants(c)
	if err != nil {
		return nil, err
	}
	parts := grants.Narrow(client.RightList, bucket, []string{prefix})
	if len(parts) == 0 {
		return nil, g.forbid(c, client.RightList, bucket)
	}
	if values {
		if parts = grants.Narrow(client.RightRead, bucket, parts); len(parts) == 0 {
			return nil, g.forbid(c, client.RightRead, bucket)
		}
	}
	return parts, nil
}

// CheckBucket is nil if a caller has any right on any key of a bucket.
func (g *Guard) CheckBucket(c *Caller, bucket string) error {
	grants, err := g.Grants(c)
	if err != nil || grants.Reveal(bucket) {
		return err
	}
	return g.Refuse(c, &Refusal{ErrForbidden, fmt.Sprintf("The user %s has no rights in the bucket %s. An admin can give some with starling user grant.", c.User, bucket), "no rights in " + bucket})
}

func (g *Guard) forbid(c *Caller, right client.Right, bucket string) error {
	lacks := client.Grant{Right: right, Bucket: bucket}
	detail := fmt.Sprintf("The grants of %s do not cover this. An admin can allow it with: starling user grant %[1]s %s", c.User, lacks)
	if bucket != "" {
		detail += "[/PREFIX]"
	} else if right == client.RightAdmin {
		detail = fmt.Sprintf("Only an admin may do this, and %s is none. If no admin is left, see starling user recover.", c.User)
	}
	return g.Refuse(c, &Refusal{ErrForbidden, detail, "lacks " + lacks.String()})
}

// Refuse counts and audits a refusal, and returns it. Doors call it for those of their own. A
// nil refusal is none.
func (g *Guard) Refuse(c *Caller, r *Refusal) error {
	if r == nil {
		return nil
	}
	g.refusals.WithLabelValues(r.Kind.Error()).Inc()
	g.opts.Audit.refused(c, r.Reason)
	return r
}

// RefusePeer counts and audits a connection that was refused during or after its handshake. peer may be nil.
func (g *Guard) RefusePeer(c Caller, peer *certs.Peer, why error) {
	if c.certificate = peer; peer != nil {
		c.Method = ByCertificate
	}
	_ = g.Refuse(&c, &Refusal{Kind: ErrUnauthenticated, Reason: why.Error()}) // there is nobody left to tell
}

// Acted audits an administrative action: what it was about, and why it failed unless that is empty.
func (g *Guard) Acted(c *Caller, subject, failure string) {
	trusted := g.Registry().Grants(c.User).Allow(client.RightOperate, "", "")
	g.opts.Audit.acted(c, subject, failure, trusted && failure == "")
}
