package e2e

import (
	"strings"
	"testing"
)

const consoleKeys = "/v1/buckets/console/keys/"

// One browser serves all parts, because starting it costs more than any of them.
func TestConsole(t *testing.T) {
	t.Parallel()
	b := browse(t)
	part := func(name string, test func(*browser)) {
		t.Run(name, func(t *testing.T) {
			b.t = t
			test(b)
		})
	}
	part("loading", consoleLoadsStill)
	part("findings", consoleShowsFindings)
	part("unanswered", consoleWithoutAnswers)
	part("sign-in", consoleSignsIn)
	part("cluster", consoleOfCluster)
}

// consoleOfCluster looks at real nodes, and at a key that gets siblings and then one value again.
func consoleOfCluster(b *browser) {
	t, c := b.t, share(b.t)
	b.visit(c.url(1, "/"))
	b.see("a ring of five nodes", text(".ring .heart", "5 of 5"))
	// On a busy machine the nodes may rightly find something, such as a slow disk.
	b.see("the node's judgement", `await fetch('v1/health').then(r => r.json()).then(health =>
		document.querySelector('#headline')?.innerText === (health.healthy ? 'All is well.' : health.findings[0].summary))`)
	b.see("each node's pieces", `new Set([...document.querySelectorAll('.ring .piece')].map(e => [...e.classList].find(c => c.startsWith('of-')))).size === 5`)
	b.see("five nodes up", `document.querySelectorAll('.node-list .dot:not(.hollow)').length === 5`)
	b.see("how old it is", text("#live", "updated"))
	b.see("events", text(".event-list", "n1 started"))
	b.see("the age of the last scrub", `[...document.querySelectorAll('th')].some(e => e.textContent === 'Verified')`)
	b.see("charts", `document.querySelectorAll(".plot canvas").length === 3`)
	b.inspect("healthy")

	consoleResolves(b, c)
	consoleMapsConvergence(b)
	consoleTraces(b)
	b.wantQuiet()
	// What the test would not notice would not be quiet either.
	b.eval("document.body.setAttribute('style', 'color: red')", nil)
	if list := b.taken(); len(list) != 1 || !strings.Contains(list[0], "style-src") {
		t.Errorf("an inline style is not complained of: %q", list)
	}
}

// consoleResolves writes keys by the form, and resolves siblings with it.
func consoleResolves(b *browser, c *cluster) {
	b.t.Helper()
	b.click("nav [data-view=keys]")
	odd := "a/../ü %2F?#&+"
	for _, key := range []string{odd, "cart/17"} {
		b.fill("#bucket", "console")
		b.fill("#key", key)
		b.click("#read")
		b.see("that there is no value of "+key, text("#found", "The key has no value."))
		b.fill("#value", "first of "+key)
		b.click("#write")
		b.see("that "+key+" is written", `/Written\. [23] owners have it on disk; 2 were required/.test(document.querySelector('#result').innerText)`)
		b.see("who coordinated it", text("#result", "Coordinated by n"))
	}
	if a := c.do(200, "GET", 2, consoleKeys+"a/../%C3%BC%20%252F%3F%23%26%2B", ""); string(a.body) != "first of "+odd {
		b.t.Errorf("under the key %q there is %q", odd, a.body)
	}
	consoleKeepsBytes(b, c)
	b.see("the keys of the bucket", `document.querySelectorAll('.key-list a').length === 3`)
	b.wantQuiet("404") // of keys that had no value
	b.fill("#key", "cart/17")

	seen := c.do(200, "GET", 1, consoleKeys+"cart/17", "")
	for i, value := range []string{`{"items": ["tea", "sugar"]}`, `{"items": ["tea", "lemon"]}`} {
		c.do(204, "PUT", i+1, consoleKeys+"cart/17?consistency=all", value, "X-Starling-Context", seen.context(), "Content-Type", "application/json")
	}
	b.click("#read")
	b.see("two siblings", `document.querySelectorAll('.sibling').length === 2`)
	b.see("one of them", text("#found", `["tea", "sugar"]`))
	b.see("the other", text("#found", `["tea", "lemon"]`))
	b.see("that the replicas agree", text("#explanation .tag.ok", "replicas agree"))
	b.see("three owners", `document.querySelectorAll('#explanation tbody tr').length === 3`)
	b.inspect("siblings")
	b.click(".sibling:nth-child(2) button")
	b.see("the one that was chosen", `document.querySelector('#value').value === document.querySelector('.sibling:nth-child(2) pre').innerText`)
	merged := `{"items": ["tea", "sugar", "lemon"]}`
	b.fill("#value", merged)
	b.click("#write")
	b.see("that it is written", text("#result", "Written."))
	b.see("no siblings any more", `document.querySelectorAll('.sibling').length === 0`)
	if a := c.do(200, "GET", 3, consoleKeys+"cart/17", ""); string(a.body) != merged || a.Header.Get("Content-Type") != "application/json" {
		b.t.Errorf("after the siblings were resolved: %q", a.body)
	}
	b.click("#delete")
	b.see("a question", text("#delete", "Delete it now?"))
	b.click("#delete")
	b.see("that it is deleted", text("#result", "Deleted."))
	c.do(404, "GET", 3, consoleKeys+"cart/17", "")
	b.see("that there is no value", text("#found", "The key has no value."))
	b.wantQuiet("404")
}

// consoleKeepsBytes writes a key and a value that are no text, and leaves the
// form as it was.
func consoleKeepsBytes(b *browser, c *cluster) {
	b.t.Helper()
	b.pick("#key-form", "base64")
	b.fill("#key", "/wAN")
	b.pick("#level", "all")
	b.click("#read")
	b.see("that there is no value", `/no value.*3 owners responded/s.test(document.querySelector("#found").innerText)`)
	b.pick("#value-form", "base64")
	b.fill("#value", "AAH+/w0K")
	b.click("#write")
	b.see("that it is written to all", text("#result", "Written. 3 owners have it on disk; 3 were required."))
	if a := c.do(200, "GET", 2, consoleKeys+"%FF%00%0D", ""); string(a.body) != "\x00\x01\xfe\xff\r\n" {
		b.t.Errorf("of a value in base64 there is %q", a.body)
	}
	b.see("it in base64 again", `document.querySelector('#value').value === 'AAH+/w0K' && document.querySelector('#value-form').value === 'base64'`)
	b.pick("#key-form", "text")
	b.pick("#level", "")
}

// consoleMapsConvergence looks at the map of five nodes.
func consoleMapsConvergence(b *browser) {
	b.t.Helper()
	b.click("nav [data-view=convergence]")
	b.see("all pairs of five nodes", `document.querySelectorAll('.pair canvas').length === 10`)
	b.see("cells", `(() => {
		const e = document.querySelector('.pair canvas');
		return e.getContext('2d').getImageData(0, 0, e.width, e.height).data.some(v => v > 0);
	})()`)
	b.see("what they come to", `/of 192 pairs|All 192 pairs/.test(document.querySelector("#convergence .lead").innerText)`)
	b.inspect("convergence")
}

// consoleTraces follows a put to its replicas.
func consoleTraces(b *browser) {
	b.t.Helper()
	b.click("nav [data-view=trace]")
	b.eval(`[...document.querySelectorAll('.trace-controls button')].find(e => e.textContent.includes('test put')).click()`, nil)
	b.see("the put at three nodes", `document.querySelectorAll('.trace-node').length >= 3`)
	b.inspect("trace")
}
