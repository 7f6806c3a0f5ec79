package httpapi

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/coordinator"
	"starling/coordinator/listing"
	"starling/internal/certs"
	"starling/internal/certs/certstest"
	"starling/ring"
	"starling/server/auth"
	"starling/server/auth/registry"
	"starling/server/httpapi/internal/wire"
	"starling/store/bucket"
	"starling/store/object"
)

// secured is a TLS server with an HTTP/2 client.
type secured struct {
	*fixture
	ca    *certstest.CA
	guard *auth.Guard
	http  *http.Client
	audit *os.File
}

func secure(t *testing.T, level certs.Level, change ...func(*Options)) *secured {
	t.Helper()
	s := &secured{ca: certstest.New(t)}
	path := filepath.Join(t.TempDir(), "audit")

	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	audit, err := auth.OpenAudit(path, "n1", slog.Default())
	check(err)
	s.audit, err = os.Open(path)
	check(err)
	t.Cleanup(func() { _, _ = audit.Close(), s.audit.Close() })

	s.guard, err = auth.New(auth.Options{
		Certs:   s.ca.Node("n1", level),
		Audit:   audit,
		Save:    func([]byte) error { return nil },
		Members: func() []ring.NodeID { return nil },
		Changed: func(*registry.Registry) {},
	})
	check(err)
	check(s.guard.Open(t.Context(), false))

	s.fixture = serve(t, append(change, func(o *Options) { o.Guard = s.guard })...)
	s.http = &http.Client{Transport: &http.Transport{TLSClientConfig: s.ca.Client(""), ForceAttemptHTTP2: true}}
	t.Cleanup(s.http.CloseIdleConnections)
	return s
}

func (s *secured) change(edit func(*registry.Change)) {
	if _, err := s.guard.Change(s.t.Context(), edit); err != nil {
		s.t.Error(err)
	}
}

// user adds a user, and returns a header line with a token for that user.
func (s *secured) user(name string, lifetime time.Duration, grants ...string) string {
	secret, token := auth.NewSecret(lifetime)
	s.change(func(c *registry.Change) {
		c.CreateUser(name)
		c.AddToken(name, token, "")
		for _, g := range grants {
			c.Grant(name, admin.ParseGrant(g))
		}
	})

	return "Authorization: Bearer " + secret
}

func (s *secured) revoke(header string) {
	s.change(func(c *registry.Change) {
		c.RevokeCredential(registry.Key{Kind: registry.Token, Name: auth.FindToken(header)})
	})
}

// ask is [fixture.do] over TLS.
func (s *secured) ask(method, target, body string, headers ...string) *answer {
	s.t.Helper()
	req, err := http.NewRequest(method, "https://"+s.addr+target, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}

	for _, line := range headers {
		if name, value, ok := strings.Cut(line, ": "); ok {
			req.Header.Add(name, value)
		}
	}

	resp, err := s.http.Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()

	a := &answer{t: s.t, status: resp.StatusCode, header: resp.Header}
	if a.body, err = io.ReadAll(resp.Body); err != nil || resp.ProtoMajor != 2 {
		s.t.Fatalf("reading the %s response returned %v, want HTTP/2 and no error", resp.Proto, err)
	}
	checkExchange(s.t, req.Clone(s.t.Context()), a)
	return a
}

// audited returns the audit lines written since it was last called.
func (s *secured) audited() (lines []auth.Line) {
	for d := json.NewDecoder(s.audit); d.More(); {
		var l auth.Line
		if err := d.Decode(&l); err != nil {
			s.t.Fatal(err)
		}
		lines = append(lines, l)
	}
	return lines
}

func (s *secured) wantRefusal(reason string) {
	s.t.Helper()
	lines := s.audited()
	if n := len(lines); n == 0 || lines[n-1].Outcome != "refused" || !strings.Contains(lines[n-1].Reason, reason) {
		s.t.Errorf("the audit log has %+v, want a refusal for %q", lines, reason)
	}
}

// Every kind of caller tries every operation in the OpenAPI document. TestRoutesAreDocumented
// ensures that this covers all routes, so a route with a missing or wrong x-access fails here.
func TestAccessRulesOfAllRoutes(t *testing.T) {
	s := secure(t, certs.Require)
	const all = "anyone user bucket read write delete list operate backup admin"
	revoked := s.user("revoked", time.Hour, "admin")
	s.revoke(revoked)

	callers := []struct{ name, header, has string }{
		{"nobody", "", "anyone"},
		{"expired", s.user("expired", -time.Second, "admin"), "anyone"},
		{"revoked", revoked, "anyone"},
		{"reader", s.user("reader", time.Hour, "read b"), "anyone user bucket read"},
		{"writer", s.user("writer", time.Hour, "write b"), "anyone user bucket write"},
		{
			"lister",
			s.user("lister", time.Hour, "list b/k", "delete b/k", "read b/other"),
			"anyone user bucket list delete",
		},
		{
			"writer of another bucket",
			s.user("other", time.Hour, "read bb", "write bb", "delete bb", "list bb"),
			"anyone user",
		},
		{"operator", s.user("operator", time.Hour, "operate"), "anyone user operate"},
		{"backup job", s.user("nightly", time.Hour, "backup"), "anyone user backup"},
		{"admin", s.user("root", time.Hour, "admin"), all},
	}

	fill := strings.NewReplacer("{bucket}", "b", "{key}", "k", "{profile}",
		"heap", "safe-to-stop", "safe-to-stop?node=n1", "{", "", "}", "")
	paths := openapi(t).Paths.Map()
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		s.ask("OPTIONS", fill.Replace(path), "").want(204)
		for method, op := range paths[path].Operations() {
			needs, _ := op.Extensions["x-access"].([]any)
			meets := func(has string) bool {
				return !slices.ContainsFunc(needs, func(need any) bool {
					return !slices.Contains(strings.Fields(has), fmt.Sprint(need))
				})
			}
			if len(needs) == 0 || !meets(all+" link seal") {
				t.Fatalf("%s %s: x-access is %v; it must list some of: %s", method, path, needs, all)
			}

			administrative := method != "GET" && method != "HEAD" && !strings.HasPrefix(path, "/v1/buckets/{bucket}/")
			target := fill.Replace(path)
			if op.OperationID == "deleteKeys" {
				target += "?prefix=k&confirm=b"
				administrative = true
			}

			var body string
			if method == "POST" && path == "/v1/backup-jobs" {
				body = `{"kind":"create"}` // Other kinds need more than the right "backup".
			}

			var row []string
			for _, c := range callers {
				status := s.ask(method, target, body, c.header).status
				lines := s.audited()
				row = append(row, fmt.Sprint(c.name, " ", status))

				want, got, wantLines := "allowed", "allowed", 1
				switch {
				case !meets(c.has) && (c.has == "anyone" || meets("link seal")):
					want = "401"
				case !meets(c.has):
					want = "403"
				case !administrative:
					wantLines = 0
				}

				switch {
				case status == 429 && c.header == revoked: // The revoked token is rate limited by now.
					got = "401"
				case status == 401 || status == 403 || status == 429:
					got = fmt.Sprint(status)
				}

				if got != want || len(lines) != wantLines ||
					wantLines == 1 && (lines[0].Outcome == "refused") == meets(c.has) {
					t.Errorf("%s %s by %s: %d, want %s; audited: %+v", method, path, c.name, status, want, lines)
				}
			}
			t.Logf("%-6s %-36s %s", method, path, strings.Join(row, ", "))
		}
	}
}

func TestDenialDoesNotRevealKeyExistence(t *testing.T) {
	s := secure(t, certs.Require)
	s.ask("PUT", "/v1/buckets/b/keys/here", "v", s.user("writer", time.Hour, "write b")).want(204)
	for _, who := range []string{"", s.user("reader", time.Hour, "read b/public/")} {
		here := s.ask("GET", "/v1/buckets/b/keys/here", "", who)
		gone := s.ask("GET", "/v1/buckets/b/keys/gone", "", who)
		here.header["Date"] = gone.header["Date"]
		if fmt.Sprint(here) != fmt.Sprint(gone) {
			t.Errorf("the denials of an existing and a missing key differ:\n%v %s\n%v %s",
				here.header, here.body, gone.header, gone.body)
		}
	}

	if lines := fmt.Sprint(s.audited()); strings.Contains(lines, "here") {
		t.Errorf("the audit log has a key: %s", lines)
	}
}

// sortedKeys lists two keys per page, and returns empty results for batches.
type sortedKeys struct {
	keys   []string
	listed func()
}

func (l *sortedKeys) List(_ context.Context, req listing.Request) (page listing.Page, _ error) {
	defer l.listed()
	for _, key := range l.keys {
		switch {
		case !isRequested(req, key):
		case len(page.Entries) == 2:
			page.More = true
			page.Next = page.Entries[1].Ref.Key
		default:
			page.Entries = append(page.Entries, object.Entry{
				Ref:    object.Ref{Key: key},
				Object: object.Object{Siblings: []object.Sibling{{Value: []byte("v")}}},
			})
		}
	}

	return page, nil
}

func (l *sortedKeys) StreamBatch(context.Context, []coordinator.BatchOp, func(int, coordinator.BatchResult)) {
	panic("no test streams a batch to sortedKeys")
}

func (l *sortedKeys) Batch(_ context.Context, ops []coordinator.BatchOp) []coordinator.BatchResult {
	return make([]coordinator.BatchResult, len(ops))
}

func TestResponsesAreFilteredByGrants(t *testing.T) {
	afterPage := make(chan func(), 1)
	store := &sortedKeys{strings.Fields("a1 a2 a3 b1 d d1 e1"), func() {
		if len(afterPage) > 0 {
			(<-afterPage)()
		}
	}}

	s := secure(t, certs.Require, func(o *Options) { o.Lists, o.Batches = store, store })
	alice := s.user("alice", time.Hour, "list b/a", "list b/c", "list b/d", "read b/d1", "read b/e")
	list := func(query string) (got string) {
		for line := range bytes.Lines(
			s.ask("GET", "/v1/buckets/b/keys?"+query, "", alice, "Accept: "+wire.NDJSONType).want(200).body,
		) {
			var doc struct {
				Key   string
				Error struct{ Type string }
			}
			_ = json.Unmarshal(line, &doc)
			got += " " + doc.Key + doc.Error.Type
		}

		return got
	}

	for query, want := range map[string]string{
		"":            " a1 a2 a3 d d1",
		"after=a2":    " a3 d d1",
		"after=b":     " d d1",
		"prefix=d":    " d d1",
		"values=true": " d1",
		"after=d1":    "",
	} {
		if got := list(query); got != want {
			t.Errorf("?%s lists%s, want%s", query, got, want)
		}
	}

	s.ask("GET", "/v1/buckets/b/keys?prefix=b", "", alice).want(403)
	s.ask("GET", "/v1/buckets/b/keys?prefix=a&values=true", "", alice).want(403)
	s.ask("GET", "/v1/explain/b/b1", "", alice).want(403)
	s.ask("GET", "/v1/buckets/b/keys/e1", "", alice, wire.TraceHeader+": mine").want(403)

	bob := s.user("bob", time.Hour, "write b/a")
	s.ask("PUT", "/v1/buckets/b/keys/a1?ttl=1s", "v", bob).want(204)
	s.ask("PUT", "/v1/buckets/b/keys/b1?ttl=1s", "v", bob).want(403)

	var batch client.ResultsDocument
	s.ask("POST", "/v1/buckets/b/batch",
		`{"operations": [{"op": "get", "key": "e1"}, {"op": "get", "key_base64": "YjE="},
		{"op": "put", "key": "e1", "value": "v"}, {"op": "delete", "key": "e1"}, {"op": "add", "key": "e1", "delta": 1}]}`, alice).want(200).decode(&batch)

	for i, want := range []int{404, 403, 403, 403, 403} {
		if got := batch.Results[i].Status; got != want {
			t.Errorf("operation %d of the batch: %d, want %d", i, got, want)
		}
	}

	s.ask("POST", "/v1/buckets/b/batch?write_back=all", `{"operations": [{"op": "get", "key": "e1"}]}`, alice).
		want(200).decode(&batch)
	if got := batch.Results[0].Status; got != 403 {
		t.Errorf("a write-back without the permission to write returned %d, want 403", got)
	}

	s.declare("b", bucket.Properties{})
	s.declare("hidden", bucket.Properties{})
	var buckets admin.BucketsDocument
	s.ask("GET", "/v1/buckets", "", alice).want(200).decode(&buckets)
	if len(buckets.Buckets) != 1 || buckets.Buckets[0].Name != "b" {
		t.Errorf("buckets %+v", buckets)
	}

	afterPage <- func() { s.revoke(alice) }
	if got, want := list(""), " a1 a2 /problems/unauthenticated"; got != want {
		t.Errorf("a stream whose token is revoked has%s, want%s", got, want)
	}
}

func TestDelayedBodyCannotBypassRevocation(t *testing.T) {
	s := secure(t, certs.Require)
	for _, line := range []string{"PUT /v1/buckets/b/keys/k", "POST /v1/tokens"} {
		const body = `{"user": "admin"}`
		who := s.user("leaver", time.Hour, "admin")
		conn := tls.Client(s.dial(), s.ca.Client(""))
		request := fmt.Sprintf("%s HTTP/1.1\r\nHost: n1\r\n%s\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n",
			line, who, len(body))
		fmt.Fprint(conn, request)

		answers := bufio.NewReader(conn)
		if resp, err := http.ReadResponse(answers, nil); err != nil || resp.StatusCode != 100 {
			t.Fatalf("the response to the headers is %v, %v, want 100 Continue", resp, err)
		}

		s.revoke(who)
		fmt.Fprint(conn, body)
		s.receive(answers, request+body).want(401)
		conn.Close()
	}
}

func TestUsersAndSessions(t *testing.T) {
	s := secure(t, certs.Require)
	root := s.user("root", time.Hour, "admin")
	const alice, password = "/v1/users/alice%40example.com", `{"password": "correct horse battery"}`
	s.ask("PUT", alice, "", root).want(200)
	s.ask("POST", alice+"/grant", `{"grants": [{"right": "write", "bucket": "b", "prefx": "k"}]}`, root).
		wantProblem(400, "bad-body")
	s.ask("POST", alice+"/grant", `{"grants": [{"right": "write", "bucket": "b"}]}`, root).want(200)
	s.ask("PUT", alice+"/password", `{"password": "short"}`, root).wantProblem(400, "bad-body", "between 12 and 256")
	s.ask("PUT", alice+"/password", password, root).want(200)
	s.ask("POST", "/v1/tokens", `{"user": "alice@example.com"}`, root).want(200)

	tokens := s.ask("GET", "/v1/tokens", "", root).want(200).body
	if bytes.Contains(tokens, []byte(admin.TokenPrefix)) {
		t.Errorf("a token is shown twice: %s", tokens)
	}

	basic := "Authorization: " +
		client.Options{User: "alice@example.com", Password: "correct horse battery"}.Authorization()
	signIn := func() string {
		c, err := http.ParseSetCookie(s.ask("POST", "/v1/session", "", basic).want(200).header.Get("Set-Cookie"))
		if err != nil || !c.HttpOnly || !c.Secure || c.SameSite != http.SameSiteStrictMode {
			t.Fatalf("cookie %v, %v", c, err)
		}
		return "Cookie: " + c.Name + "=" + c.Value
	}

	first, second := signIn(), signIn()
	const key = "/v1/buckets/b/keys/k"
	s.ask("PUT", key, "v", first, "Sec-Fetch-Site: same-origin").want(204)
	s.ask("PUT", key, "v", first, "Origin: https://other.example").wantProblem(403, "cross-origin")
	s.ask("GET", "/v1/session", "", first, "Sec-Fetch-Site: same-site").wantProblem(403, "cross-origin")
	s.wantRefusal("cross-origin")

	s.ask("DELETE", "/v1/session", "", first).want(200)
	s.ask("PUT", key, "v", first).want(401)
	s.wantRefusal("revoked session")

	s.ask("PUT", alice+"/password", password, second).want(403)
	s.ask("PUT", "/v1/users/root/password", password, basic).want(403)
	s.ask("PUT", alice+"/password", password, basic).want(200)
	s.ask("PUT", key, "v", second).want(401)
	s.wantRefusal("unknown session")
}

func TestMisplacedCredentialsAreRejected(t *testing.T) {
	s := secure(t, certs.Require)
	root := s.user("root", time.Hour, "admin")
	token := strings.Fields(root)[2]
	for _, target := range []string{
		"/v1/ring?access_token=x", "/v1/buckets/b/keys/k?t=" + token, "/healthz?" + token, "/v1/trace/" + token,
	} {
		a := s.ask("GET", target, "", root).want(401)
		lines := s.audited()
		if len(lines) != 1 || !strings.Contains(lines[0].Reason, "in the URL") ||
			strings.Contains(fmt.Sprint(lines, string(a.body)), token[30:]) {
			t.Errorf("%s: %s, audited as %+v", target, a.body, lines)
		}
	}

	s.do("GET", "/healthz", "").wantProblem(403, "tls-required")
	s.do("GET", "/v1/buckets/b/keys/k", "", root).wantProblem(403, "tls-required")
	s.wantRefusal("no TLS " + auth.FindToken(token))

	old := s.ca.Client("")
	old.MaxVersion = tls.VersionTLS12
	conn := tls.Client(s.dial(), old)
	defer conn.Close()

	if conn.Handshake() == nil {
		t.Error("TLS 1.2 is accepted")
	}
}

// A key is any 1 to 1,280 bytes (docs/reference/api.md), so it may even be a valid token.
func TestKeysAreNotMistakenForCredentials(t *testing.T) {
	store := &sortedKeys{listed: func() {}}
	s := secure(t, certs.Require, func(o *Options) { o.Lists, o.Batches = store, store })
	root := s.user("root", time.Hour, "admin")
	key := strings.Fields(s.user("eve", time.Hour, "write b"))[2]

	for _, request := range []string{
		"GET /v1/buckets/b/keys/", "DELETE /v1/buckets/b/keys/eve%2F", "GET /v1/ring/b/", "GET /v1/explain/b/",
		"GET /v1/buckets/b/keys?after=", "GET /v1/buckets/b/keys?before=", "GET /v1/buckets/b/changes?since=",
		"DELETE /v1/buckets/b/keys?confirm=b&prefix=",
	} {
		method, target, _ := strings.Cut(request, " ")
		if a := s.ask(method, target+key, "", root); a.status == 401 {
			t.Errorf("%s returned 401, as if the key were a credential: %s", request, a.body)
		}
		s.ask(method, target+key, "").want(401)
	}

	if lines := fmt.Sprint(s.audited()); strings.Contains(lines, key[30:]) {
		t.Errorf("the audit log has the key: %s", lines)
	}
}

// A node on loopback rejects unknown host names on every route (docs/operate/security.md).
func TestUnknownHostNamesAreRejected(t *testing.T) {
	f := serve(t, func(o *Options) { o.HostNames = []string{"localhost", "db.example"} })
	send := func(line, host string) *answer {
		conn := f.dial()
		defer conn.Close()

		request := line + " HTTP/1.1\r\nHost: " + host + "\r\n\r\n"
		fmt.Fprint(conn, request)
		return f.receive(bufio.NewReader(conn), request)
	}

	for host := range strings.FieldsSeq("127.0.0.1:1 10.0.0.1 [::1]:1 [::ffff:10.0.0.1] localhost. n1 DB.example:1") {
		send("GET /healthz", host).want(200)
	}
	for host := range strings.FieldsSeq("page.example:1 127.0.0.1.example localhost.example a.db.example example.") {
		send("GET /healthz", host).wantProblem(403, "unknown-host", "host_names")
	}

	fill := strings.NewReplacer("{", "", "}", "")
	for path, item := range openapi(t).Paths.Map() {
		for method := range item.Operations() {
			send(method+" "+fill.Replace(path), "page.example").want(403)
		}
	}
}

func TestAccessWhileEnablingSecurity(t *testing.T) {
	s := secure(t, certs.Prefer)
	const key = "/v1/buckets/b/keys/k"
	reader := s.user("reader", time.Hour, "read b")
	s.do("PUT", key, "v").want(204)
	s.ask("PUT", key, "v").want(204)
	s.ask("PUT", key, "v", reader).want(403)
	s.ask("GET", key, "", "Authorization: Bearer wrong").want(401)
	s.ask("GET", key, "", "Authorization: Bearer").want(401)
	s.do("GET", key, "", reader).wantProblem(403, "tls-required")
	s.do("GET", key, "", "Authorization: Link 1.x").wantProblem(403, "tls-required")
	s.do("POST", "/v1/links/b/invite", "").want(401)
	s.ask("POST", "/v1/links/b/accept", "").want(401)

	for path, item := range openapi(t).Paths.Map() {
		for method, op := range item.Operations() {
			if slices.Contains(op.Tags, "access") && fmt.Sprint(op.Extensions["x-access"]) == "[admin]" {
				s.ask(method, strings.NewReplacer("{", "", "}", "").Replace(path), "").want(401)
			}
		}
	}
	serve(t).do("PUT", "/v1/users/alice", "").wantProblem(409, "precondition", "--certs-dir")
}

// A connection counts, and can be evicted, before its handshake. The server stops with all of these
// open.
func TestIdleTLSConnectionsAreEvicted(t *testing.T) {
	var open []io.Closer
	t.Cleanup(func() {
		for _, c := range open {
			c.Close()
		}
	})

	s := secure(t, certs.Require, func(o *Options) { o.MaxConnections = 3 })
	// The cleanup does not close this transport.
	s.http = &http.Client{Transport: s.http.Transport.(*http.Transport).Clone()}
	silent := s.dial()
	greeted := tls.Client(s.dial(), s.ca.Client(""))
	if err := greeted.Handshake(); err != nil {
		t.Fatal(err)
	}

	open = append(open, silent, greeted, s.dial())
	s.ask("PUT", "/v1/buckets/b/keys/k", "v", s.user("writer", time.Hour, "write b")).want(204)
	if _, err := silent.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the connection that was idle for longest: %v", err)
	}
}

func TestStalledAnonymousClientLosesItsConnection(t *testing.T) {
	s := secure(t, certs.Require, func(o *Options) { o.MaxConnections = 1 })
	stranger := s.http.Transport.(*http.Transport).Clone()
	stranger.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 1 << 10} // less than the document

	for range 2 { // The second response shows that the server has read the connection's settings.
		resp, err := (&http.Client{Transport: stranger}).Get("https://" + s.addr + "/openapi.yaml")
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
	}

	// The stranger's connection is evicted although it is busy.
	s.ask("PUT", "/v1/buckets/b/keys/k", "v", s.user("writer", time.Hour, "write b")).want(204)
}

func TestRingNamesOnlyTheCallersBuckets(t *testing.T) {
	s := secure(t, certs.Require)
	alice := s.user("alice", time.Hour, "read b")
	bob := s.user("bob", time.Hour, "read hidden")
	s.declare("b", bucket.Properties{PartitionDelimiter: "/"})
	s.declare("hidden", bucket.Properties{PartitionDelimiter: "/"})

	var doc admin.Ring
	a := s.ask("GET", "/v1/ring", "", alice).want(200)
	a.decode(&doc)
	if b := doc.Buckets["b"]; len(doc.Buckets) != 1 || b.PartitionDelimiter != "/" ||
		!strings.HasSuffix(b.StoredName, "!2f") {
		t.Errorf("buckets %+v", doc.Buckets)
	}

	condition := "If-None-Match: " + a.header.Get("Etag")
	s.ask("GET", "/v1/ring", "", alice, condition).want(304)
	s.ask("GET", "/v1/ring", "", bob, condition).want(200)

	var shown, hidden admin.Placement
	s.ask("GET", "/v1/ring/b/%FF/1", "", alice).want(200).decode(&shown)
	s.ask("GET", "/v1/ring/b/%FF/1", "", bob).want(200).decode(&hidden)
	if shown.PartitionKeyEncoding != "base64" || *shown.PartitionKey != "/w==" || hidden.PartitionKey != nil {
		t.Errorf("alice got %+v, and bob got %+v", shown, hidden)
	}
}
