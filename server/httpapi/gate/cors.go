package gate

import (
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"starling/server/auth"
	"starling/server/httpapi/internal/problem"
)

// This file decides what a web page of another origin may do. It maintains three invariants:
//
//  1. A page whose origin is not in Node.CORSOrigins can neither read a response nor change
//     data.
//  2. A page of an allowed origin is authenticated only by a token. A browser attaches cookies and
//     client certificates by itself, so they identify the browser's owner and not the page.
//  3. Every response to an allowed origin has the CORS headers. Without them, the page could not
//     distinguish a rejected write from a lost response.

// Constant CORS header values. Names cannot be listed, because metadata headers have arbitrary
// names. Browsers honor the wildcard only for requests without cookies, and never apply it to
// Authorization.
var (
	corsExposed = []string{"*"}
	corsHeaders = []string{"Authorization, *"}
	corsMethods = []string{"DELETE, GET, HEAD, PATCH, POST, PUT"}
	corsMaxAge  = []string{"600"} // seconds
	varyOrigin  = []string{"Origin"}
)

// WithCORS returns a handler that sets the CORS headers and then calls next.
func (g *Gate) WithCORS(next http.Handler) http.Handler {
	if len(g.CORSOrigins) == 0 {
		return next
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h["Vary"] = varyOrigin // A cached response without the CORS headers must not be given to a page.
		if g.AllowsOrigin(r) {
			h["Access-Control-Allow-Origin"] = r.Header["Origin"]
			if IsPreflight(r) {
				h["Access-Control-Allow-Methods"] = corsMethods
				h["Access-Control-Allow-Headers"] = corsHeaders
				h["Access-Control-Max-Age"] = corsMaxAge
			} else {
				h["Access-Control-Expose-Headers"] = corsExposed
			}
		}
		next.ServeHTTP(w, r)
	})
}

// AllowsOrigin reports whether r comes from a page whose origin is in Node.CORSOrigins.
func (g *Gate) AllowsOrigin(r *http.Request) bool {
	origin := r.Header["Origin"]
	return len(origin) == 1 && slices.Contains(g.CORSOrigins, origin[0])
}

// IsPreflight reports whether r is a CORS preflight request.
func IsPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header["Access-Control-Request-Method"] != nil
}

// originProtection recognizes cross-origin writes, even if the browser does not send
// Sec-Fetch-Site.
var originProtection http.CrossOriginProtection

// checkOrigin rejects a request that a browser sent for a page whose origin is not allowed. Writes
// are rejected even without security, because any page can submit a form without a preflight. With
// security, reads are rejected too: the browser attaches its cookie and certificate, and the page
// could embed a value as a script or an image.
func (g *Gate) checkOrigin(r *http.Request, c *auth.Caller) *problem.Problem {
	site := r.Header.Get("Sec-Fetch-Site")
	protected := g.Guard.Certs() != nil && (site == "cross-site" || site == "same-site")
	if !protected && originProtection.Check(r) == nil || g.AllowsOrigin(r) {
		return nil
	}
	return g.Deny(c, problem.KindOrigin, "cross-origin request",
		"The page's origin is not listed in this node's cors_origins setting. Nothing changed.")
}

// checkHost rejects a request for a host name that an attacker may control. The owner of a page can
// point its name at this node (DNS rebinding), and the browser then treats the node as the page's
// own origin. With TLS, the browser detects this itself, because the certificate lacks the name.
func (g *Gate) checkHost(r *http.Request, c *auth.Caller) *problem.Problem {
	if len(g.HostNames) == 0 || r.TLS != nil {
		return nil
	}

	host := (&url.URL{Host: r.Host}).Hostname()
	if !strings.Contains(host, ".") {
		return nil
	}
	if _, err := netip.ParseAddr(host); err == nil {
		return nil
	}

	name := strings.ToLower(strings.TrimSuffix(host, "."))
	if slices.Contains(g.HostNames, name) {
		return nil
	}
	return g.Deny(c, problem.KindHost, "unknown host name", fmt.Sprintf(
		"This node does not require credentials, so it rejects requests for the unknown host name %q. "+
			"Use an IP address or localhost, or allow the name in the node's host_names setting (--host-names).",
		problem.Truncate(name)))
}

// IsFromAllowedPage reports whether r comes from a page of another origin that is allowed. The
// console is not such a page, even if the node's own origin is listed.
func (g *Gate) IsFromAllowedPage(r *http.Request) bool {
	return g.AllowsOrigin(r) && r.Header.Get("Sec-Fetch-Site") != "same-origin"
}
