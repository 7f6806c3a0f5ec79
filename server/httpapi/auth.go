package httpapi

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"starling/client"
	"starling/internal/certs"
	"starling/server/auth"
)

const (
	// sessionCookie has a prefix that makes browsers bind it to this host, over HTTPS alone.
	sessionCookie = "__Host-starling"
	// hAccessAge is on every answer of a node that may have missed a revocation.
	hAccessAge = "X-Starling-Access-Age"
)

// The problems of who is asking.
var (
	kindUnauthenticated = kind{401, "unauthenticated", "The credentials are missing or not valid", false}
	kindForbidden       = kind{403, "forbidden", "The caller may not do this", false}
	kindPlain           = kind{403, "tls-required", "This needs HTTPS", false}
	kindTries           = kind{429, "too-many-tries", "Too many credentials were wrong", true}
)

// rule says who may use a route that is not about the values of keys. Those have [opRights].
// The OpenAPI document repeats both as x-access, and a test holds the server to that.
type rule struct {
	// public routes need no credentials, and ignore them.
	public bool
	// right is needed. If it is empty any user will do, and the handler may ask for more.
	right client.Right
	// named routes refuse a caller without credentials at every level of security. Otherwise
	// anybody could make themselves an admin while a cluster is being closed.
	named bool
}

var (
	forAnyone      = rule{public: true}
	forUsers       = rule{}
	forOperators   = rule{right: client.RightOperate}
	forAdmins      = rule{right: client.RightAdmin}
	forNamedUsers  = rule{named: true}
	forNamedAdmins = rule{right: client.RightAdmin, named: true}
)

// opRights are what an operation needs on its key. An increment answers with the count.
var opRights = [ops][]client.Right{
	opGet: {client.RightRead}, opHead: {client.RightRead}, opPut: {client.RightWrite},
	opDelete: {client.RightDelete}, opAdd: {client.RightWrite, client.RightRead},
}

// permit checks an operation on a key, alone or in a batch.
func (s *Server) permit(q *keyRequest, o op, key string) *problem {
	for _, right := range opRights[o] {
		if err := s.opts.Guard.Check(&q.caller, right, q.bucket, key); err != nil {
			return refused(err)
		}
	}
	return nil
}

// refused is the problem for an error of the guard; nil for nil.
func refused(err error) *problem {
	k := &kindUnauthenticated
	switch {
	case err == nil:
		return nil
	case errors.Is(err, auth.ErrForbidden):
		k = &kindForbidden
	case errors.Is(err, auth.ErrLimited):
		k = &kindTries
	case errors.Is(err, auth.ErrNotReady):
		k = &kindNotReady
	}
	return &problem{kind: k, detail: err.Error(), audited: true}
}

// turnAway refuses a caller for a reason that is particular to HTTP.
func (s *Server) turnAway(c *auth.Caller, k *kind, reason, detail string) *problem {
	refusal := &auth.Rejection{Kind: auth.ErrForbidden, Detail: detail, Reason: reason}
	if k == &kindUnauthenticated {
		refusal.Kind = auth.ErrUnauthenticated
	}
	p := refused(s.opts.Guard.Reject(c, refusal))
	p.kind = k
	return p
}

// screen refuses what no route accepts, public or not.
func (s *Server) screen(r *http.Request, c *auth.Caller) *problem {
	level := s.opts.Guard.Certs().Level()
	if level == certs.Off {
		return nil
	}
	if id, found := secretInURL(r.URL); found {
		return s.turnAway(c, &kindUnauthenticated, strings.TrimSpace("credentials in the URL "+id),
			"Credentials are not accepted in a URL, because proxies and browsers record URLs. Revoke these, and send new ones in the header Authorization.")
	}
	if r.TLS == nil && (level == certs.Require || r.Header["Authorization"] != nil) {
		return s.turnAway(c, &kindPlain, strings.TrimSpace("no TLS "+auth.FindToken(r.Header.Get("Authorization"))),
			"Use https:// with this node. If the request had credentials, they have crossed the network in the clear: replace them.")
	}
	return nil
}

// secretInURL looks for a token, whose ID it returns, and for the parameters in which other
// services take credentials.
func secretInURL(u *url.URL) (id string, found bool) {
	for _, part := range [...]string{u.Path, u.RawQuery} {
		if id := auth.FindToken(part); id != "" {
			return id, true
		}
	}
	for pair := range strings.SplitSeq(u.RawQuery, "&") {
		if name, _, _ := strings.Cut(pair, "="); name == "access_token" || name == "token" || name == "password" {
			return "", true
		}
	}
	return "", u.User != nil
}

// identify finds out who sent a request.
func (s *Server) identify(w http.ResponseWriter, r *http.Request, c *auth.Caller) *problem {
	guard := s.opts.Guard
	if p := s.screen(r, c); p != nil || guard.Certs() == nil {
		return p
	}
	if age := guard.Age(); age >= auth.Stale {
		w.Header().Set(hAccessAge, strconv.Itoa(int(age.Seconds())))
	}
	// A browser adds cookies and certificates to the requests of any page. Even a GET is not
	// harmless: a page could embed a value as a script or an image.
	if site := r.Header.Get("Sec-Fetch-Site"); site == "cross-site" || site == "same-site" || crossOrigin.Check(r) != nil {
		return s.turnAway(c, &kindOrigin, "cross-origin request", "A page of another origin must not use this node. Nothing was done.")
	}
	with, ok := credentials(r)
	if !ok {
		return s.turnAway(c, &kindUnauthenticated, "malformed Authorization header",
			`There must be one header Authorization: "Bearer" and a token, or "Basic" and a user and password (RFC 7617).`)
	}
	err := guard.Identify(r.Context(), c, with)
	s.identified(w, r, c.Method, err == nil)
	return refused(err)
}

// credentials are those of a request. Without TLS it has none.
func credentials(r *http.Request) (with auth.Credentials, ok bool) {
	if r.TLS == nil {
		return with, true
	}
	if header := r.Header["Authorization"]; header != nil {
		if scheme, token, _ := strings.Cut(header[0], " "); strings.EqualFold(scheme, "Bearer") {
			with.Token = strings.TrimSpace(token)
		} else {
			with.User, with.Password, _ = r.BasicAuth()
		}
		return with, len(header) == 1 && with != auth.Credentials{}
	}
	if cookie, err := r.Cookie(sessionCookie); err == nil {
		with.Session = cookie.Value
	}
	if conn, ok := r.Context().Value(connKey{}).(*servedConn); ok {
		with.Certificate = conn.certificate
	}
	return with, true
}

// visit is a request for a route with a [rule], while it is served.
type visit struct {
	auth.Caller
	// subject is what the audit log says that the request was about.
	subject string
}

type visitKey struct{}

func withVisit(r *http.Request) *http.Request {
	v := &visit{Caller: auth.Caller{From: r.RemoteAddr, Action: clip(r.Method) + " " + r.Pattern}}
	return r.WithContext(context.WithValue(r.Context(), visitKey{}, v))
}

func visitOf(r *http.Request) *visit { return r.Context().Value(visitKey{}).(*visit) }

// authorize applies a route's rule.
func (s *Server) authorize(w http.ResponseWriter, r *http.Request, who rule) *problem {
	guard, c := s.opts.Guard, &visitOf(r).Caller
	switch {
	case who.public:
		return s.screen(r, c)
	case who.named && guard.Certs() == nil:
		return securityOff()
	case guard.Certs() == nil:
		return nil
	}
	if p := s.identify(w, r, c); p != nil {
		return p
	}
	if who.named && c.Method == "" {
		return s.turnAway(c, &kindUnauthenticated, "no credentials", "This needs credentials over HTTPS, even while other requests need none.")
	}
	// The body comes before the verdict, or one that was held back could outlast a revocation.
	body, err := io.ReadAll(io.LimitReader(r.Body, maxFieldsBytes+1))
	if err != nil {
		return badBody("The body ended or stalled before it was whole.")
	}
	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), r.Body))
	if who.right == "" {
		_, err := guard.Grants(c)
		return refused(err)
	}
	return refused(guard.Check(c, who.right, "", ""))
}

func securityOff() *problem {
	return &problem{kind: &kindPrecondition, detail: "This node runs without security, so it has no users, tokens or gossip keys. " +
		"Make certificates with starling cert, and start it with --certs-dir; see docs/how-to/security.md."}
}

// audit records how a request ended that was to change something.
func (s *Server) audit(r *http.Request, p *problem) {
	switch v := visitOf(r); {
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
	case p == nil:
		s.opts.Guard.AuditAction(&v.Caller, v.about(r), "")
	case !p.audited:
		s.opts.Guard.AuditAction(&v.Caller, v.about(r), p.kind.slug) // the detail may quote the request
	}
}

// about is what the handler has said, or else the URL: those of changes have no key in them.
func (v *visit) about(r *http.Request) string {
	if v.subject != "" {
		return v.subject
	}
	return r.URL.RequestURI()
}
