//go:build clients

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/security"

	"starling/internal/sleep"
)

// Each package has tests for the behavior that is specific to its language.
func TestClientsPassTheirOwnTests(t *testing.T) {
	t.Parallel()
	mustSucceed(t, pythonCommand(t, installed(t, "python/tests/test_client.py")))
	mustSucceed(t, pythonCommand(t, installed(t, "python/tests/test_sockets.py")))
	mustSucceed(t, nodeCommand(t, installed(t, "typescript/test/client.test.js")))
}

func TestClientsContainTheLicense(t *testing.T) {
	t.Parallel()
	want := readPages(t, "LICENSE")["LICENSE"]
	for _, pattern := range []string{
		"client/LICENSE",
		"bin/.clients/app/node_modules/starling-client/LICENSE",
		"bin/.clients/venv/lib/*/site-packages/starling_client-*/LICENSE",
	} {
		for path, text := range readPages(t, pattern) {
			if text != want {
				t.Errorf("%s differs from the license of the repository", path)
			}
		}
	}
}

func TestClientsUseTLSAndTokens(t *testing.T) {
	t.Parallel()
	s, addr, _, _ := secureNode(t)
	ca := filepath.Join(t.TempDir(), "ca.crt")
	token := strings.TrimSpace(s.read("token"))
	noError(t, os.WriteFile(ca, []byte(s.read("certs/ca.crt")), 0o600))

	get := func(drivers map[string]driver, key string, options, want fields) {
		t.Helper()
		options["endpoints"] = []string{addr}
		for language, d := range drivers {
			got := d.do(t.Context(), fields{"client": options, "op": "get", "bucket": "carts", "key": key})
			if !matchesResult(got, want) {
				t.Errorf("%s: got %v, want %v", language, got, want)
			}
		}
	}

	trusting := startDrivers(t, "NODE_EXTRA_CA_CERTS="+ca)
	get(trusting, "eu-1", fields{"ca": ca, "token": token}, fields{"value": "apples"})
	get(trusting, "us-1", fields{"ca": ca, "token": token}, fields{"error": "access", "status": 403})
	get(trusting, "eu-1", fields{"ca": ca, "token": "wrong"}, fields{"error": "access", "status": 401})
	get(startDrivers(t), "eu-1", fields{"token": token, "timeout_ms": 1000}, fields{"error": "unavailable"})
}

// Two browsers open the cart recipe's page at an origin other than the node's.
func TestClientsShareACartBetweenPages(t *testing.T) {
	t.Parallel()
	mux := http.NewServeMux()
	site := httptest.NewServer(mux)
	t.Cleanup(site.Close)

	s, addr, _, _ := secureNode(t, "STARLING_CORS_ORIGINS="+site.URL)
	s.want(
		0,
		"starling bucket drop carts --yes; starling bucket create carts --conflicts map; "+
			"starling user grant shop read,write notes",
	)

	session, _ := json.Marshal(fields{"endpoints": addr, "token": strings.TrimSpace(s.read("token")), "key": "eu-ada"})
	mux.Handle("/", http.FileServer(http.Dir(filepath.Join(root, "client", "recipes", "cart"))))
	mux.Handle("/node_modules/", http.FileServer(http.Dir(installed(t, "app"))))
	mux.HandleFunc("/session.json", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(session) })

	first, second := newBrowser(t), newBrowser(t)
	for _, b := range []*browser{first, second} {
		call(b, security.SetIgnoreCertificateErrors, security.SetIgnoreCertificateErrorsParams{Ignore: true})
		b.visit(site.URL)
		b.waitFor("the empty cart", text("output", "empty"))
	}

	first.click("[value=milk]")
	second.waitFor("the first page's edit", text("output", `{"milk":1}`))
	second.click("[value=tea]")
	first.waitFor("the second page's edit", text("output", `{"milk":1,"tea":1}`))
	first.wantNoConsoleErrors("404")

	// A browser's fetch treats status 300, streams and the headers of another origin differently
	// from the fetch of Node.js.
	s.want(0, "starling bucket create carts --conflicts map --changes 1h")

	var got string
	first.eval(fmt.Sprintf(`(async ({ endpoints, token }) => {
		const db = new (await import("starling-client")).Client(endpoints, { token });
		const notes = db.bucket("notes"), nameOf = (error) => error.name;
		await notes.put("k", "a", { meta: { by: "Zoë" } });
		const seen = [(await notes.get("k")).meta.by];
		await notes.put("k", "b", { context: "none" });
		seen.push(await notes.get("k").catch(nameOf), await notes.delete("k").catch(nameOf), await notes.lock("k", () => {}).catch(nameOf));
		for await (const event of db.bucket("carts").changes({ prefix: "eu-" })) {
			if (event.key) return [...seen, event.key].join(" ");
		}
	})(%s)`, session), &got)

	if want := "Zoë SiblingsError AccessError TypeError eu-ada"; got != want {
		t.Errorf("the page saw %q, want %q", got, want)
	}
}

// editor is a worker that counts its acknowledged calls.
type editor struct {
	driver
	language          string
	number            int
	edits, increments int64
	slowest           time.Duration
}

// Four workers of each client share a cart, in which each has its own item. Each also has its own
// counter, so that an edit that one worker lost cannot hide an edit that another applied twice.
func (e *editor) cart() string { return fmt.Sprint("cart-", e.number%4) }
func (e *editor) item() string { return fmt.Sprint(e.language, "-", e.number) }

func (e *editor) run(t *testing.T, until context.Context, options fields) {
	do := func(acknowledged *int64, call fields) {
		call["client"] = options
		start := time.Now()
		if got := e.do(t.Context(), call); got["error"] != nil {
			t.Errorf("%s: %s failed after %v: %v", e.item(), call["op"], time.Since(start), got)
			return
		}
		*acknowledged++
		e.slowest = max(e.slowest, time.Since(start))
	}

	for until.Err() == nil && !t.Failed() {
		do(&e.edits, fields{
			"op":     "patch",
			"bucket": "carts",
			"key":    e.cart(),
			"edits":  [][]any{{"increment", []string{e.item()}, 1}},
		})
		do(&e.increments, fields{"op": "add", "bucket": "views", "key": e.item(), "delta": 1})
	}
}

// This test runs with `make check NAME=client-faults`.
func TestEditsCountOnceWhileNodesAreKilled(t *testing.T) {
	c := startCluster(t, 5)
	c.do(http.StatusOK, "PUT", 1, "/v1/buckets/carts", `{"conflicts": "map"}`)
	c.do(http.StatusOK, "PUT", 1, "/v1/buckets/views", `{"conflicts": "counter"}`)
	options := fields{"endpoints": strings.Fields(c.run("endpoints")), "timeout_ms": 30_000, "ring": true}
	var running sync.WaitGroup
	defer running.Wait()

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	editors := map[string][]*editor{}
	for language, d := range startDrivers(t) {
		for i := range 16 {
			e := &editor{driver: d, language: language, number: i}
			editors[language] = append(editors[language], e)
			running.Go(func() { e.run(t, ctx, options) })
		}
	}

	kills := 0
	for ; sleep.For(ctx, 3*time.Second) == nil && !t.Failed(); kills++ {
		node := fmt.Sprint(kills%c.n + 1)
		c.run("kill", node)
		_ = sleep.For(ctx, time.Duration(kills%3)*4*time.Second) // Some nodes return before gossip notices.
		c.run("start", node)
	}

	running.Wait()
	read := func(path string, into any) {
		noError(t, json.Unmarshal(
			c.do(http.StatusOK, "GET", 1, "/v1/buckets/"+path+"?consistency=all&sloppy=false", "").body, into,
		))
	}

	for language, group := range editors {
		var calls int64
		var slowest time.Duration
		for _, e := range group {
			var cart map[string]int64
			var count int64
			read("carts/keys/"+e.cart(), &cart)
			read("views/keys/"+e.item(), &count)
			if cart[e.item()] != e.edits || count != e.increments {
				t.Errorf("%s: %d edits and %d increments were acknowledged, but %d and %d count",
					e.item(), e.edits, e.increments, cart[e.item()], count)
			}

			calls = calls + e.edits + e.increments
			slowest = max(slowest, e.slowest)
		}

		t.Logf("%s: %d calls during %d kills; the slowest took %v",
			language, calls, kills, slowest.Round(time.Millisecond))
	}
}
