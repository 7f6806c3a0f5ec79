package e2e

import (
	"strings"
	"testing"
)

const consoleKeys = "/v1/buckets/console/keys/"

// One browser serves all parts, because starting it costs more than any of them.
func TestConsole(t *testing.T) {
	t.Parallel()
	b := newBrowser(t)
	part := func(name string, test func(*browser)) {
		t.Run(name, func(t *testing.T) {
			b.t = t
			test(b)
		})
	}

	part("loading", testConsoleLayoutIsStable)
	part("findings", testConsoleShowsFindings)
	part("links", testConsoleShowsLinks)
	part("top", testConsoleTop)
	part("unanswered", testConsoleWithoutResponses)
	part("empty-pages", testConsoleSkipsEmptyPages)
	part("runbooks", testConsoleOpensRunbooks)
	part("markdown", testConsoleRendersMarkdown)
	part("sign-in", testConsoleSignIn)
	part("indexes", testConsoleQueriesIndexes)
	part("quotas", testConsoleShowsQuotas)
	part("cluster", testConsoleOverview)
}

// testConsoleOverview checks the overview of a real cluster, and a key whose siblings are created
// and then resolved.
func testConsoleOverview(b *browser) {
	t, c := b.t, sharedCluster(b.t)
	b.visit(c.url(1, "/"))
	b.waitFor("a ring of five nodes", text(".ring .heart", "5 of 5"))

	// On a busy machine the nodes may report a real finding, such as a slow disk.
	b.waitFor("the node's health summary", `await fetch('v1/health').then(r => r.json()).then(health =>
		document.querySelector('#headline')?.innerText === (health.healthy ? 'All is well.' : health.findings[0].summary))`)
	b.waitFor(
		"each node's ring segments",
		`new Set([...document.querySelectorAll('.ring .piece')].map(e => [...e.classList].find(c => c.startsWith('of-')))).size === 5`,
	)

	b.waitFor("five nodes up", `document.querySelectorAll('.node-list .dot:not(.hollow)').length === 5`)
	b.waitFor("the age of the data", text("#live", "updated"))
	b.waitFor("events", text(".event-list", "n1 started"))
	b.waitFor("the age of the last scrub",
		`[...document.querySelectorAll('th')].some(e => e.textContent === 'Verified')`)
	b.waitFor("charts", `document.querySelectorAll(".plot canvas").length === 3`)
	b.inspect("healthy")

	testConsoleResolvesSiblings(b, c)
	testConsoleEditsMap(b, c)
	testConsoleKeepsExpiryAndMetadata(b, c)
	testConsoleBrowsesBuckets(b, c)
	testConsoleBrowsesRanges(b, c)
	testConsoleConvergenceMap(b)
	testConsoleTraces(b)
	b.wantNoConsoleErrors()

	// Provoke a policy violation, to prove that the test detects console errors.
	b.eval("document.body.setAttribute('style', 'color: red')", nil)
	if list := b.takeConsoleErrors(); len(list) != 1 || !strings.Contains(list[0], "style-src") {
		t.Errorf("an inline style caused no policy violation: %q", list)
	}
}

// testConsoleResolvesSiblings uses the form to write keys and resolve siblings.
func testConsoleResolvesSiblings(b *browser, c *cluster) {
	b.t.Helper()
	b.click("nav [data-view=keys]")
	odd := "a/../ü %2F?#&+"
	for _, key := range []string{odd, "cart/17"} {
		b.fill("#bucket", "console")
		b.fill("#key", key)
		b.click("#read")
		b.waitFor("the not-found message for "+key, text("#found", "The key has no value."))
		b.fill("#value", "first of "+key)
		b.click("#write")
		b.waitFor(
			"that "+key+" is written",
			`/Written\. [23] owners have it on disk; 2 were required/.test(document.querySelector('#result').innerText)`,
		)
		b.waitFor("the coordinator's name", text("#result", "Coordinated by n"))
	}

	if a := c.do(200, "GET", 2, consoleKeys+"a/../%C3%BC%20%252F%3F%23%26%2B", ""); string(a.body) != "first of "+odd {
		b.t.Errorf("under the key %q there is %q", odd, a.body)
	}

	testConsoleBinaryData(b, c)
	b.waitFor("the keys of the bucket", `document.querySelectorAll('.key-list li a').length === 3`)
	b.wantNoConsoleErrors("404") // from reads of absent keys

	b.fill("#key", "cart/17")

	seen := c.do(200, "GET", 1, consoleKeys+"cart/17", "")
	for i, value := range []string{`{"items": ["tea", "sugar"]}`, `{"items": ["tea", "lemon"]}`} {
		c.do(204, "PUT", i+1, consoleKeys+"cart/17?consistency=all", value,
			"X-Starling-Context", seen.context(), "Content-Type", "application/json")
	}

	b.click("#read")
	b.waitFor("two siblings", `document.querySelectorAll('.sibling').length === 2`)
	b.waitFor("one of the keys", text("#found", `["tea", "sugar"]`))
	b.waitFor("the other", text("#found", `["tea", "lemon"]`))
	b.waitFor("the replicas to agree", text("#explanation .tag.ok", "replicas agree"))
	b.waitFor("three owners", `document.querySelectorAll('#explanation tbody tr').length === 3`)
	b.inspect("siblings")
	b.click(".sibling:nth-child(2) button")
	b.waitFor("the chosen sibling",
		`document.querySelector('#value').value === document.querySelector('.sibling:nth-child(2) pre').innerText`)

	merged := `{"items": ["tea", "sugar", "lemon"]}`
	b.fill("#value", merged)
	b.click("#write")
	b.waitFor("the write's confirmation", text("#result", "Written."))
	b.waitFor("the siblings to disappear", `document.querySelectorAll('.sibling').length === 0`)

	a := c.do(200, "GET", 3, consoleKeys+"cart/17", "")
	if string(a.body) != merged || a.Header.Get("Content-Type") != "application/json" {
		b.t.Errorf("after the siblings were resolved: %q", a.body)
	}

	b.click("#delete")
	b.waitFor("a question", text("#delete", "Delete it now?"))
	b.click("#delete")
	b.waitFor("the delete's confirmation", text("#result", "Deleted."))
	c.do(404, "GET", 3, consoleKeys+"cart/17", "")
	b.waitFor("the not-found message", text("#found", "The key has no value."))
	b.wantNoConsoleErrors("404")
}

// testConsoleEditsMap edits a map while another client does. The edits of both survive.
func testConsoleEditsMap(b *browser, c *cluster) {
	b.t.Helper()
	const key = "/v1/buckets/console-maps/keys/ada"
	c.declare("console-maps", `{"conflicts":"map"}`)

	c.do(
		200,
		"PATCH",
		1,
		key+"?consistency=all",
		`[{"op":"set","path":"/city","value":"Zurich, {\"CH\"}"}, {"op":"set","path":"/id","value":9007199254740993},
		{"op":"add-to-set","path":"/tags","value":"new"}, {"op":"add-to-set","path":"/tags","value":"old"}, {"op":"increment","path":"/logins","delta":3},
		{"op":"set","path":"/a~1b/gone","value":{}}]`,
	)

	b.fill("#bucket", "console-maps")
	b.fill("#key", "ada")
	b.click("#read")
	b.waitFor("the set", text("#found", "Sets: /tags"))
	b.waitFor("the counter", text("#found", "Counters: /logins"))
	b.waitFor("the replicas to agree", text("#explanation .tag.ok", "replicas agree"))
	b.inspect("map")

	var shown string
	b.eval("document.querySelector('#value').value", &shown)
	c.do(200, "PATCH", 2, key,
		`[{"op":"remove-from-set","path":"/tags","value":"new"}, {"op":"increment","path":"/logins","delta":1}]`)

	b.fill(
		"#value",
		strings.NewReplacer(`"Zurich`, `"Berlin`, `"old"`, `"vip"`, `"gone": {}`, `"big": 9007199254740995`).
			Replace(shown),
	)

	b.click("#write")
	b.waitFor("the write's confirmation", text("#result", "Written."))
	const want = `{"value":{"a/b":{"big":9007199254740995},"city":"Berlin, {\"CH\"}","id":9007199254740993,` +
		`"logins":4,"tags":["vip"]},"sets":["/tags"],"counters":["/logins"]}`
	if a := c.do(200, "GET", 3, key, "", "Accept", "application/vnd.starling.map+json"); string(a.body) != want {
		b.t.Errorf("the map is %s, want %s", a.body, want)
	}
}

// testConsoleBinaryData writes a binary key and value, and then resets the form.
func testConsoleKeepsExpiryAndMetadata(b *browser, c *cluster) {
	for _, mode := range []string{"siblings", "lww", "linearizable", "map"} {
		bucket := "console-kept-" + mode
		c.declare(bucket, `{"conflicts":"`+mode+`","ttl":"30d"}`)

		for name, escaped := range map[string]string{"session": "session", ".": "%2E"} {
			key := "/v1/buckets/" + bucket + "/keys/" + escaped
			c.do(204, "PUT", 1, key+"?ttl=1h", `{"name":"Adda"}`,
				"Content-Type", "application/json", "Starling-Meta", "user_id=Zo%C3%AB")
			expiry := c.do(200, "GET", 1, key, "").Header.Get("Starling-Expires-At")

			b.eval("location.hash = '#/keys/"+bucket+"/"+name+"'", nil)
			b.waitFor("the value", `document.querySelector('#value').value.includes('Adda')`)
			b.waitFor("the note", text(".editor", "keeps its expiry time and metadata"))
			b.fill("#value", `{"name":"Ada"}`)
			b.click("#write")
			b.waitFor("the write", text("#result", "Written"))

			a := c.do(200, "GET", 1, key, "")
			if string(a.body) != `{"name":"Ada"}` || a.Header.Get("Starling-Expires-At") != expiry ||
				a.Header.Get("X-Starling-Meta-User_id") != "Zoë" {
				b.t.Errorf("%s is %s with the headers %v, want the expiry %s and the metadata",
					key, a.body, a.Header, expiry)
			}
		}
	}
}

func testConsoleBinaryData(b *browser, c *cluster) {
	b.t.Helper()
	b.pick("#key-form", "base64")
	b.fill("#key", "/wAN")
	b.pick("#level", "all")
	b.click("#read")
	b.waitFor("the not-found message",
		`/no value.*3 owners responded/s.test(document.querySelector("#found").innerText)`)
	b.pick("#value-form", "base64")
	b.fill("#value", "AAH+/w0K")
	b.click("#write")
	b.waitFor("the write to reach all replicas", text("#result", "Written. 3 owners have it on disk; 3 were required."))
	if a := c.do(200, "GET", 2, consoleKeys+"%FF%00%0D", ""); string(a.body) != "\x00\x01\xfe\xff\r\n" {
		b.t.Errorf("the base64 value was stored as %q", a.body)
	}

	b.waitFor(
		"the value in base64",
		`document.querySelector('#value').value === 'AAH+/w0K' && document.querySelector('#value-form').value === 'base64'`,
	)

	b.pick("#key-form", "text")
	b.pick("#level", "")
}

// testConsoleConvergenceMap checks the convergence map of five nodes.
func testConsoleConvergenceMap(b *browser) {
	b.t.Helper()
	b.click("nav [data-view=convergence]")
	b.waitFor("all pairs of five nodes", `document.querySelectorAll('.pair canvas').length === 10`)
	b.waitFor("cells", `(() => {
		const e = document.querySelector('.pair canvas');
		return e.getContext('2d').getImageData(0, 0, e.width, e.height).data.some(v => v > 0);
	})()`)

	b.waitFor("the summary of the pairs",
		`/of 192 pairs|All 192 pairs/.test(document.querySelector("#convergence .lead").innerText)`)
	b.inspect("convergence")
}

// testConsoleTraces follows a put to its replicas.
func testConsoleTraces(b *browser) {
	b.t.Helper()
	b.click("nav [data-view=trace]")
	b.eval(
		`[...document.querySelectorAll('.trace-controls button')].find(e => e.textContent.includes('test put')).click()`,
		nil,
	)

	b.waitFor("the put at three nodes", `document.querySelectorAll('.trace-node').length >= 3`)
	b.inspect("trace")
}
