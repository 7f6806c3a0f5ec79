package gate

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"starling/internal/certs"
	"starling/server/auth"
	"starling/server/httpapi/internal/conns"
	"starling/server/httpapi/internal/problem"
)

const (
	// SessionCookie is the name of the session cookie. The __Host- prefix makes browsers send it
	// only to this host, and only over HTTPS.
	SessionCookie = "__Host-starling"
	// hAccessAge is the response header that reports the age, in seconds, of the node's copy of the
	// users and tokens. It is set only while that copy is stale and may be missing a revocation.
	hAccessAge = "X-Starling-Access-Age"
)

// AuthProblem converts an error from the guard to a problem. It returns nil if err is nil.
func AuthProblem(err error) *problem.Problem {
	k := problem.KindUnauthenticated
	switch {
	case err == nil:
		return nil
	case errors.Is(err, auth.ErrForbidden):
		k = problem.KindForbidden
	case errors.Is(err, auth.ErrLimited):
		k = problem.KindAuthRateLimited
	case errors.Is(err, auth.ErrNotReady):
		k = problem.KindNotReady
	}

	return &problem.Problem{Kind: k, Detail: err.Error(), Audited: true}
}

// Deny rejects a caller for an HTTP-specific reason and records the rejection in the audit log.
func (g *Gate) Deny(c *auth.Caller, k *problem.Kind, reason, detail string) *problem.Problem {
	rejection := &auth.Rejection{Kind: auth.ErrForbidden, Detail: detail, Reason: reason}
	if k == problem.KindUnauthenticated {
		rejection.Kind = auth.ErrUnauthenticated
	}
	p := AuthProblem(g.Guard.Reject(c, rejection))
	p.Kind = k
	return p
}

// CheckTransport applies the checks that all routes share, including public ones: the host name
// must be allowed, the URL must not contain credentials, and TLS must be used where it is required.
func (g *Gate) CheckTransport(r *http.Request, c *auth.Caller) *problem.Problem {
	if p := g.checkHost(r, c); p != nil {
		return p
	}

	level := g.Guard.Certs().Level()
	if level == certs.Off {
		return nil
	}

	if id, found := secretInURL(r.URL); found {
		return g.Deny(c, problem.KindUnauthenticated, strings.TrimSpace("credentials in the URL "+id),
			"Credentials are not accepted in a URL, because proxies and browsers log URLs. "+
				"Revoke these credentials and send new ones in the Authorization header.")
	}

	// A link that was added without security uses plain HTTP until it is renewed.
	hasUserCredentials := r.Header["Authorization"] != nil && !HasLinkCredential(r)
	if r.TLS == nil && (level == certs.Require || hasUserCredentials) {
		reason := strings.TrimSpace("no TLS " + auth.FindToken(r.Header.Get("Authorization")))
		return g.Deny(c, problem.KindTLSRequired, reason,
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
	if auth.FindToken(u.Path) != "" { // This spares most requests the regular expression.
		if id := auth.FindToken(cmp.Or(pathBeforeKey.FindString(u.Path), u.Path)); id != "" {
			return id, true
		}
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
	// pathBeforeKey matches the beginning of a path that ends in a key.
	pathBeforeKey = regexp.MustCompile(`^/v1/(buckets/[^/]+/keys|(ring|explain)/[^/]+)/`)
	// paramsWithKey lists the query parameters that hold a key, or a cursor that encodes one.
	paramsWithKey = []string{"prefix", "after", "before", "since"}
)

// Identify authenticates the request and stores the caller's identity in c.
func (g *Gate) Identify(w http.ResponseWriter, r *http.Request, c *auth.Caller) *problem.Problem {
	guard := g.Guard
	if p := g.CheckTransport(r, c); p != nil {
		return p
	}
	if p := g.checkOrigin(r, c); p != nil || guard.Certs() == nil {
		return p
	}
	if age := guard.Age(); age >= auth.StaleAfter {
		w.Header().Set(hAccessAge, strconv.Itoa(int(age.Seconds())))
	}

	creds, ok := credentials(r)
	if !ok {
		return g.Deny(c, problem.KindUnauthenticated, "malformed Authorization header",
			`Send exactly one Authorization header, with either "Bearer" and a token, or "Basic" and a user name `+
				`and password (RFC 7617).`)
	}

	if g.IsFromAllowedPage(r) {
		if creds.User != "" || creds.Password != "" {
			return g.Deny(c, problem.KindOrigin, "cross-origin password",
				"A page of another origin cannot use a password. Send a token instead.")
		}
		creds = auth.Credentials{Token: creds.Token}
	}

	err := guard.Identify(r.Context(), c, creds)
	g.Conns.RecordAuthResult(w, r, c.Method, err == nil)
	p := AuthProblem(err)
	if errors.Is(err, auth.ErrNotReady) {
		// No caller can fetch this node's findings yet. The reason is public, because /readyz shows
		// it.
		if reason := g.CheckReady(); reason != nil {
			p.Detail += " Its status: " + problem.ErrorTextWithin(reason, problem.MaxReasonBytes) + "."
		}
	}

	return p
}

// CheckSigned applies the checks of [Gate.Identify] that precede the credentials, for a request
// whose signature only its body can confirm.
func (g *Gate) CheckSigned(r *http.Request, c *auth.Caller) *problem.Problem {
	if p := g.CheckTransport(r, c); p != nil {
		return p
	}
	return g.checkOrigin(r, c)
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

	if cookie, err := r.Cookie(SessionCookie); err == nil {
		creds.Session = cookie.Value
	}
	creds.Certificate = conns.ClientCertificate(r)
	return creds, true
}

// HasLinkCredential reports whether r claims to be a request of the other site of a link.
func HasLinkCredential(r *http.Request) bool {
	return r.Pattern == PeerRoute && strings.HasPrefix(r.Header.Get("Authorization"), "Link ")
}

// PeerRoute is the route that the other site of a link calls.
const PeerRoute = "/v1/links/{bucket}/peer/{operation}"
