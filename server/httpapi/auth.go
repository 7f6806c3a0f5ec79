package httpapi

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"starling/client"
	"starling/coordinator/admit"
	"starling/internal/certs"
	"starling/server/auth"
)

const (
	// sessionCookie is the name of the session cookie. The __Host- prefix makes browsers send it
	// only to this host, and only over HTTPS.
	sessionCookie = "__Host-starling"
	// hAccessAge is the response header that reports the age, in seconds, of the node's copy of the
	// users and tokens. It is set only while that copy is stale and may be missing a revocation.
	hAccessAge = "X-Starling-Access-Age"
)

// Problem kinds for authentication and authorization failures.
var (
	kindUnauthenticated = &problemKind{401, "unauthenticated", "Credentials are missing or invalid", false}
	kindForbidden       = &problemKind{403, "forbidden", "Permission denied", false}
	kindTLSRequired     = &problemKind{403, "tls-required", "HTTPS is required", false}
	kindAuthRateLimited = &problemKind{429, "too-many-tries", "Too many failed authentication attempts", true}
)

// accessRule specifies who may use a route. Routes that read or write values use [opRights]
// instead. The OpenAPI document lists both as x-access, and a test checks that the server matches
// it.
type accessRule struct {
	// public is true if the route requires no credentials and ignores any that are sent.
	public bool
	// right is the permission that the route requires. If it is empty, any user is accepted, and
	// the handler may do its own checks.
	right client.Right
	// needsCredentials is true if the route rejects anonymous requests unless security is off.
	// Otherwise, an anonymous client could give itself lasting access while security is being
	// enabled on a cluster.
	needsCredentials bool
	// needsSecurity is true if the route does not work while security is off.
	needsSecurity bool
}

var (
	forAnyone              = accessRule{public: true}
	forUsers               = accessRule{}
	forOperators           = accessRule{right: client.RightOperate}
	forBackupUsers         = accessRule{right: client.RightBackup}
	forAdmins              = accessRule{right: client.RightAdmin}
	forAuthenticatedUsers  = accessRule{needsCredentials: true, needsSecurity: true}
	forAuthenticatedAdmins = accessRule{right: client.RightAdmin, needsCredentials: true, needsSecurity: true}
	forLinkingAdmins       = accessRule{right: client.RightAdmin, needsCredentials: true}
)

// opRights lists the permissions that each operation requires on its key. An increment or a
// patch also requires read permission, because it returns the new value.
var opRights = [numOps][]client.Right{
	opGet:          {client.RightRead},
	opHead:         {client.RightRead},
	opPut:          {client.RightWrite},
	opDelete:       {client.RightDelete},
	opAdd:          {client.RightWrite, client.RightRead},
	opPatch:        {client.RightWrite, client.RightRead},
	opDeletePrefix: {client.RightList, client.RightDelete},
	opChanges:      {client.RightList, client.RightRead},
}

// checkRights checks that the caller may perform o on key. It is used for both single requests and
// batch operations.
func (s *Server) checkRights(q *keyRequest, o op, key string) *problem {
	for _, right := range opRights[o] {
		if err := s.opts.Guard.Check(&q.caller, right, q.bucket, key); err != nil {
			return authProblem(err)
		}
	}
	return nil
}

// authProblem converts an error from the guard to a problem. It returns nil if err is nil.
func authProblem(err error) *problem {
	k := kindUnauthenticated
	switch {
	case err == nil:
		return nil
	case errors.Is(err, auth.ErrForbidden):
		k = kindForbidden
	case errors.Is(err, auth.ErrLimited):
		k = kindAuthRateLimited
	case errors.Is(err, auth.ErrNotReady):
		k = kindNotReady
	}

	return &problem{kind: k, detail: err.Error(), audited: true}
}

// deny rejects a caller for an HTTP-specific reason and records the rejection in the audit log.
func (s *Server) deny(c *auth.Caller, k *problemKind, reason, detail string) *problem {
	rejection := &auth.Rejection{Kind: auth.ErrForbidden, Detail: detail, Reason: reason}
	if k == kindUnauthenticated {
		rejection.Kind = auth.ErrUnauthenticated
	}
	p := authProblem(s.opts.Guard.Reject(c, rejection))
	p.kind = k
	return p
}

// checkTransport applies the checks that all routes share, including public ones: the host name
// must be allowed, the URL must not contain credentials, and TLS must be used where it is required.
func (s *Server) checkTransport(r *http.Request, c *auth.Caller) *problem {
	if p := s.checkHost(r, c); p != nil {
		return p
	}

	level := s.opts.Guard.Certs().Level()
	if level == certs.Off {
		return nil
	}

	if id, found := secretInURL(r.URL); found {
		return s.deny(c, kindUnauthenticated, strings.TrimSpace("credentials in the URL "+id),
			"Credentials are not accepted in a URL, because proxies and browsers log URLs. "+
				"Revoke these credentials and send new ones in the Authorization header.")
	}

	// A link that was added without security uses plain HTTP until it is renewed.
	hasUserCredentials := r.Header["Authorization"] != nil && !hasLinkCredential(r)
	if r.TLS == nil && (level == certs.Require || hasUserCredentials) {
		return s.deny(c, kindTLSRequired, strings.TrimSpace("no TLS "+auth.FindToken(r.Header.Get("Authorization"))),
			"This node requires https://. If the request included credentials, "+
				"they were sent unencrypted and should be replaced.")
	}

	return nil
}

// secretInURL reports whether u contains a token, user information, or a query parameter that other
// services use for credentials. If it finds a token, it also returns the token's ID.
//
// It does not search keys. Any user can store a key that looks like a token, or that is one, and
// other users must still be able to delete that key and to list the keys after it.
func secretInURL(u *url.URL) (id string, found bool) {
	if id := auth.FindToken(u.Path); id != "" && !pathWithKey.MatchString(u.Path) {
		return id, true
	}

	for pair := range strings.SplitSeq(u.RawQuery, "&") {
		name, _, _ := strings.Cut(pair, "=")
		if slices.Contains(paramsWithKey, name) && strings.HasPrefix(u.Path, "/v1/buckets/") {
			continue
		}

		if id := auth.FindToken(pair); id != "" {
			return id, true
		}
		found = found || name == "access_token" || name == "token" || name == "password"
	}

	return "", found || u.User != nil
}

var (
	// pathWithKey matches the paths that end in a key. A token is too long to match as a bucket.
	pathWithKey = regexp.MustCompile(`^/v1/(buckets/[^/]{1,64}/keys|(ring|explain)/[^/]{1,64})/`)
	// paramsWithKey lists the query parameters that hold a key, or a cursor that encodes one.
	paramsWithKey = []string{"prefix", "after", "before", "since"}
)

// identify authenticates the request and stores the caller's identity in c.
func (s *Server) identify(w http.ResponseWriter, r *http.Request, c *auth.Caller) *problem {
	guard := s.opts.Guard
	if p := s.checkTransport(r, c); p != nil {
		return p
	}
	if p := s.checkOrigin(r, c); p != nil || guard.Certs() == nil {
		return p
	}
	if age := guard.Age(); age >= auth.StaleAfter {
		w.Header().Set(hAccessAge, strconv.Itoa(int(age.Seconds())))
	}

	creds, ok := credentials(r)
	if !ok {
		return s.deny(c, kindUnauthenticated, "malformed Authorization header",
			`Send exactly one Authorization header, with either "Bearer" and a token, or "Basic" and a user name `+
				`and password (RFC 7617).`)
	}

	if s.isFromAllowedPage(r) {
		if creds.User != "" || creds.Password != "" {
			return s.deny(c, kindOrigin, "cross-origin password",
				"A page of another origin cannot use a password. Send a token instead.")
		}
		creds = auth.Credentials{Token: creds.Token}
	}

	err := guard.Identify(r.Context(), c, creds)
	s.recordAuthResult(w, r, c.Method, err == nil)
	p := authProblem(err)
	if errors.Is(err, auth.ErrNotReady) {
		// No caller can fetch this node's findings yet. The reason is public, because /readyz shows
		// it.
		if reason := s.ready(); reason != nil {
			p.detail += " Its status: " + errorTextWithin(reason, maxReasonBytes) + "."
		}
	}

	return p
}

// credentials extracts the credentials from r. It ignores them if r did not use TLS. ok is false if
// the Authorization header is malformed.
func credentials(r *http.Request) (creds auth.Credentials, ok bool) {
	if r.TLS == nil {
		return creds, true
	}

	if header := r.Header["Authorization"]; header != nil {
		if scheme, token, _ := strings.Cut(header[0], " "); strings.EqualFold(scheme, "Bearer") {
			creds.Token = strings.TrimSpace(token)
		} else {
			creds.User, creds.Password, _ = r.BasicAuth()
		}
		return creds, len(header) == 1 && creds != auth.Credentials{}
	}

	if cookie, err := r.Cookie(sessionCookie); err == nil {
		creds.Session = cookie.Value
	}
	if conn, ok := r.Context().Value(connKey{}).(*servedConn); ok {
		creds.Certificate = conn.certificate
	}
	return creds, true
}

// adminRequest holds the state of a request to a route that has an [accessRule].
type adminRequest struct {
	auth.Caller
	// subject describes the request in the audit log.
	subject string
	client  *admit.Client
}

type adminRequestKey struct{}

func withAdminRequest(w *recorder, r *http.Request) *http.Request {
	v := &adminRequest{Caller: auth.Caller{From: r.RemoteAddr, Action: truncate(r.Method) + " " + r.Pattern}}
	v.client = &w.client

	r = r.WithContext(context.WithValue(r.Context(), adminRequestKey{}, v))
	r.Body = &w.body
	return r
}

func adminRequestOf(r *http.Request) *adminRequest {
	return r.Context().Value(adminRequestKey{}).(*adminRequest)
}

// authorize authenticates the caller and checks it against the route's access rule.
func (s *Server) authorize(w http.ResponseWriter, r *http.Request, rule accessRule) *problem {
	guard, c := s.opts.Guard, &adminRequestOf(r).Caller
	switch user, isRelayed := r.Context().Value(relayedCallerKey{}).(string); {
	case isRelayed:
		return s.authorizeRelayed(c, user, rule)
	case rule.public:
		return s.checkTransport(r, c)
	}

	switch p := s.identify(w, r, c); {
	case p != nil:
		return p
	case guard.Certs() == nil && rule.needsSecurity:
		return securityOff()
	case guard.Certs() == nil:
		return nil
	case rule.needsCredentials && c.Method == "":
		return s.denyAnonymous(c)
	}

	// Read the body before checking permissions. Otherwise a client could pass the check, delay the
	// body, and complete the request after its permissions were revoked.
	adminRequestOf(r).client.Tenant.User = c.User
	if p := prefetchBody(r, maxFieldsBytes); p != nil {
		return p
	}

	if rule.right == "" {
		_, err := guard.Grants(c)
		return authProblem(err)
	}
	return authProblem(guard.Check(c, rule.right, "", ""))
}

// denyAnonymous rejects a caller without credentials for a request that requires them at every
// security level.
func (s *Server) denyAnonymous(c *auth.Caller) *problem {
	return s.deny(c, kindUnauthenticated, "no credentials",
		"This request requires credentials sent over HTTPS, even if the cluster allows other "+
			"requests without credentials.")
}

func securityOff() *problem {
	return kindPrecondition.new(
		"Security is disabled on this node, so it has no users, tokens or gossip keys. " +
			"Create certificates with starling cert, and start the node with --certs-dir; see docs/how-to/security.md.")
}

// audit records the outcome of a mutating request in the audit log.
func (s *Server) audit(r *http.Request, p *problem) {
	switch v := adminRequestOf(r); {
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
	case p == nil:
		s.opts.Guard.AuditAction(&v.Caller, v.auditSubject(r), "")
	case !p.audited:
		// Log only the slug, because the detail may quote the request.
		s.opts.Guard.AuditAction(&v.Caller, v.auditSubject(r), p.kind.slug)
	}
}

// auditSubject returns the subject set by the handler, or the request URL if none was set. The URL
// is safe to log because the URLs of mutating admin requests contain no keys.
func (v *adminRequest) auditSubject(r *http.Request) string {
	if v.subject != "" {
		return v.subject
	}
	return r.URL.RequestURI()
}
