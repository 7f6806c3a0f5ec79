package httpapi

import (
	"net/http"
	"testing"
	"time"

	"starling/internal/certs"
)

const (
	appOrigin   = "https://app.test"
	fromApp     = "Origin: " + appOrigin
	crossSite   = "Sec-Fetch-Site: cross-site"
	allowOrigin = "Access-Control-Allow-Origin"
)

func allowApp(o *Options) { o.CORSOrigins = []string{"https://first.test", appOrigin} }

// wantReadable checks that the application's page can read the response, but only without cookies.
func (a *answer) wantReadable() *answer {
	a.t.Helper()
	return a.wantHeader(allowOrigin, appOrigin).wantHeader("Access-Control-Expose-Headers", "*").
		wantHeader("Access-Control-Allow-Credentials", "")
}

func TestPreflightNeedsNoCredentials(t *testing.T) {
	s := secure(t, certs.Require, allowApp)
	const put = "Access-Control-Request-Method: PUT"
	s.ask("OPTIONS", testKey, "", fromApp, crossSite, put).want(204).wantHeader(allowOrigin, appOrigin).
		wantHeader("Access-Control-Allow-Headers", "Authorization, *").
		wantHeader("Access-Control-Allow-Credentials", "").
		wantHeader("Access-Control-Allow-Methods", "DELETE, GET, HEAD, PATCH, POST, PUT")

	s.ask("OPTIONS", "/nowhere", "", fromApp, crossSite, put).want(204)
	s.ask("OPTIONS", testKey, "", "Origin: https://other.test", crossSite, put).wantHeader(allowOrigin, "")
	serve(t).do("OPTIONS", testKey, "", fromApp, crossSite, put).wantHeader(allowOrigin, "").wantHeader("Vary", "")
}

func TestOnlyAllowedOriginsReadResponses(t *testing.T) {
	f := serve(t, allowApp)
	f.do("GET", testKey, "", fromApp, crossSite).want(404).wantReadable()
	f.do("PUT", testKey+"?ttl=soon", "a", fromApp, crossSite).want(400).wantReadable()
	f.do("GET", "/nowhere", "", fromApp, crossSite).want(404).wantReadable()

	for _, value := range []string{"a", "b"} {
		f.do("PUT", testKey, value, unseen, fromApp, crossSite).want(204).wantReadable()
	}

	siblings := f.do("GET", testKey, "", fromApp, crossSite).want(300).wantReadable().
		wantHeader("Vary", "Origin, Accept")
	f.do("GET", testKey, "", fromApp, crossSite, "If-None-Match: "+siblings.header.Get("Etag")).want(304).wantReadable()
	f.do("GET", "/healthz", "").wantHeader("Vary", "Origin").wantHeader(allowOrigin, "")

	for _, origin := range []string{"null", "http://app.test", appOrigin + ":8443", appOrigin + ".other.test"} {
		f.do("GET", testKey, "", "Origin: "+origin, crossSite).wantHeader(allowOrigin, "")
		// A browser that has cached a preflight sends these after their origin was removed from the
		// list.
		for _, method := range []string{"PUT", "DELETE"} {
			f.do(method, testKey, "", "Origin: "+origin, crossSite).wantProblem(403, "cross-origin", "cors_origins")
		}
		f.do("POST", "/v1/repair", "", "Origin: "+origin, crossSite).wantProblem(403, "cross-origin")
	}
}

func TestAllowedOriginAuthenticatesOnlyWithToken(t *testing.T) {
	s := secure(t, certs.Require, allowApp)
	token := s.user("ada", time.Hour, "admin")
	session, err := http.ParseSetCookie(s.ask("POST", "/v1/session", "", token).want(200).header.Get("Set-Cookie"))
	if err != nil {
		t.Fatal(err)
	}

	cookie := "Cookie: " + session.Name + "=" + session.Value
	for _, site := range []string{crossSite, "Sec-Fetch-Site: same-site", ""} {
		s.ask("PUT", testKey, "v", fromApp, site, token).want(204).wantReadable()
		s.ask("PUT", testKey, "v", fromApp, site, cookie).want(401).wantReadable()
		s.ask("GET", testKey, "", fromApp, site, cookie).want(401)
		s.ask("GET", testKey, "", fromApp, site, "Authorization: Basic YTpi").wantReadable().
			wantProblem(403, "cross-origin", "token")
		s.ask("POST", "/v1/session", "", fromApp, site, token).wantHeader("Set-Cookie", "").
			wantProblem(403, "cross-origin")
	}

	s.ask("PUT", testKey, "v", fromApp, "Sec-Fetch-Site: same-origin", cookie).want(204)
	s.ask("GET", testKey, "", "Origin: https://other.test", crossSite, token).wantProblem(403, "cross-origin")

	s.http = &http.Client{Transport: &http.Transport{TLSClientConfig: s.ca.Client("ada"), ForceAttemptHTTP2: true}}
	defer s.http.CloseIdleConnections()

	s.ask("GET", "/v1/users", "").want(200)
	s.ask("GET", "/v1/users", "", fromApp, crossSite).want(401)
}
