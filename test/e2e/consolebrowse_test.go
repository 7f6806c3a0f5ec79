package e2e

import (
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"

	"starling/client"
	"starling/docs"
)

// listedKeys returns a condition that is true if the Buckets view shows n keys, starting with
// first.
func listedKeys(n int, first string) string {
	return fmt.Sprintf("document.querySelectorAll('#key-page li').length === %d && %s", n, text("#key-page li", first))
}

// testConsoleBrowsesBuckets goes from the list of buckets to the value of a key.
func testConsoleBrowsesBuckets(b *browser, c *cluster) {
	keys := []string{
		" a", "..", "<img src=x>", "a+b &c#/../%2F", "line\nbreak\u202e", strings.Repeat("long", 60), "\xff\x00",
	}

	for i := range 55 {
		keys = append(keys, fmt.Sprintf("user/%02d", i))
	}

	for _, key := range keys {
		c.do(204, "PUT", 1, "/v1/buckets/console-shop/keys/"+client.EscapeKey(key)+"?consistency=all",
			fmt.Sprintf("%x", key))
	}

	c.declare("console-sessions", `{"conflicts":"lww","ttl":"30m"}`)
	b.click("nav [data-view=buckets]")
	b.fill("#bucket-filter", "console-")
	b.waitFor("an undeclared bucket with its count",
		text(`#buckets tr:has([href$="console-shop"]) [data-label=Keys]`, "62"))
	b.waitFor("an empty declared bucket", text(`#buckets tr:has([href$="console-sessions"])`, "30m"))
	b.inspect("buckets")
	b.click(`#buckets [href$="console-shop"]`)
	b.waitFor("the first page", listedKeys(50, "U+0020a"))

	for _, shown := range []string{"<img src=x>", "lineU+000AbreakU+202E"} {
		b.waitFor(shown, text("#key-page", shown))
	}

	b.waitFor("the size and expiry of a key", text("#key-page li:last-child .key-summary", "no expiry"))
	b.inspect("bucket-keys")
	b.click("#next-page")
	b.waitFor("the last page", listedKeys(12, "user/44")+" && document.querySelector('#next-page').disabled")
	b.click("#key-page li:last-child a")
	b.waitFor("the value of the binary key", `document.querySelector('#value').value === 'ff00'`)
	b.eval("history.back()", nil)
	b.click("#previous-page")
	b.waitFor("the first page again", listedKeys(50, "U+0020a"))
	b.fill("#prefix", "nobody")
	b.click("#list")
	b.waitFor("the no-match message", text("#key-page", "No key starts with"))
	b.fill("#prefix", "a+b &c#/")
	b.click("#list")
	b.waitFor("the one match", listedKeys(1, keys[3]))
	b.click("#key-page a")
	b.waitFor("its value", fmt.Sprintf(`document.querySelector('#value').value === '%x'`, keys[3]))
	testConsoleEditsDotKeys(b, c)
	b.eval(`location.hash = '#/keys/console-sessions'`, nil)
	b.waitFor("no editor for the other bucket's key", `!document.querySelector('#write').checkVisibility()`)
}

// testConsoleBrowsesRanges pages back and forth through a bounded range in descending order.
func testConsoleBrowsesRanges(b *browser, c *cluster) {
	c.declare("console-orders", `{"partition_delimiter":"/"}`)
	for i := range 110 {
		c.do(204, "PUT", 1, fmt.Sprintf("/v1/buckets/console-orders/keys/ada/%03d?sloppy=false", i), "tea")
	}

	b.eval(`location.hash = '#/buckets/console-orders'`, nil)
	b.waitFor("the delimiter", text("#delimiter", "Include it in the prefix"))
	b.fill("#prefix", "ada/")
	b.fill("#after", "ada/002")
	b.fill("#before", "ada/108")
	b.eval(`document.querySelector('#order').value = 'Descending'`, nil)
	b.click("#list")
	b.waitFor("the newest keys", listedKeys(50, "ada/107")+" && "+text("#delimiter", "reads one partition"))

	b.click("#next-page")
	b.waitFor("the second page", listedKeys(50, "ada/057"))
	b.click("#next-page")
	b.waitFor("the last page", listedKeys(5, "ada/007"))
	b.inspect("bucket-range")

	b.click("#previous-page")
	b.waitFor("the second page again", listedKeys(50, "ada/057"))
	b.click("#key-page a")
	b.waitFor("the partition key", text("body", `The partition key "ada"`))
}

// A browser would resolve the keys "." and ".." to the listing of their bucket, and to the bucket
// itself.
func testConsoleEditsDotKeys(b *browser, c *cluster) {
	wantStored := func(path, want string) {
		if got := c.do(200, "GET", 1, path, "").body; string(got) != want {
			c.t.Errorf("%s holds %s, want %s", path, got, want)
		}
	}

	b.eval(`location.hash = '#/buckets/console-shop'`, nil)
	b.click(`#key-page a[title=".."]`)
	b.waitFor("the value of ..", `document.querySelector('#value').value === '2e2e'`)
	b.fill("#value", "edited")
	b.click("#write")
	b.waitFor("the write", text("#result", "Written"))
	wantStored("/v1/buckets/console-shop/keys/%2E%2E", "edited")

	b.click("#delete")
	b.click("#delete")
	b.waitFor("the delete", text("#found", "The key has no value"))
	wantStored("/v1/buckets/console-shop/keys/user%2F00", fmt.Sprintf("%x", "user/00"))

	c.do(200, "PUT", 1, "/v1/buckets/console-dots", `{"conflicts":"map"}`)
	c.do(200, "PATCH", 1, "/v1/buckets/console-dots/keys/%2E", `{"a":1}`, "Content-Type", "application/json")
	b.eval(`location.hash = '#/keys/console-dots/.'`, nil)
	b.waitFor("the map in .", `document.querySelector('#value').value.includes('"a": 1')`)
	b.fill("#value", `{"b":9007199254740993}`)
	b.click("#write")
	b.waitFor("the patch", text("#result", "Written"))
	wantStored("/v1/buckets/console-dots/keys/%2E", `{"b":9007199254740993}`)
}

// sparsePage returns a page of a bucket whose only key follows 25 empty pages.
func sparsePage(after string) client.KeysDocument {
	if n, _ := strconv.Atoi(after); n < 25 {
		return client.KeysDocument{Keys: []client.KeyDocument{}, Next: fmt.Sprintf("%02d", n+1)}
	}
	return client.KeysDocument{Keys: []client.KeyDocument{{Key: "survivor"}}, Complete: true}
}

func testConsoleSkipsEmptyPages(b *browser) {
	newUnhealthyNode().open(b, "buckets")
	b.waitFor("the counting error", text("#buckets .refusal", "could not be counted"))
	b.click(`#buckets [href$="sparse"]`)
	b.waitFor("the notice that the listing is incomplete", text("#key-page", "More keys may follow"))
	b.click("#next-page")
	b.waitFor("the key after the empty pages", listedKeys(1, "survivor"))
	b.waitFor("its size and value", text(".key-summary", "10 bytes")+" && "+text(".key-summary", "still here"))
	b.click(`#buckets [href="#/keys/sparse"]`)
	b.click(".key-browser:not([open]) summary, .key-browser[open] .key-list")
	b.click(".key-list button")
	b.waitFor("the same key in the Keys view", text(".key-list", "survivor"))
	b.wantNoConsoleErrors("503")
}

func testConsoleOpensRunbooks(b *browser) {
	newUnhealthyNode().open(b, "")
	b.click(`.runbook a[href$="NodeDown.md"]`)
	b.waitFor("the runbook's steps", text("#docs ol", "safe-to-stop"))
	b.inspect("runbook")
	b.click(`#docs [href$="#replacing-a-dead-node"]`)
	b.waitFor(
		"the linked section at the top",
		`(y => y > 0 && y < 200)(document.querySelector('[data-anchor=replacing-a-dead-node]')?.getBoundingClientRect().y)`,
	)

	b.inspect("guide")
	b.eval(`location.hash = '#/docs/../../v1/buckets/b/keys/k.md'`, nil)
	b.waitFor("that only documentation is shown", text("#docs", "no such page"))
	b.wantNoConsoleErrors()
}

func testConsoleRendersMarkdown(b *browser) {
	newUnhealthyNode().open(b, "")
	for source, want := range map[string]string{
		"> a *b*":                 "<blockquote><p>a <em>b</em></p></blockquote>",
		"3. a\n   - `<b>`":        `<ol start="3"><li>a<ul><li><code>&lt;b&gt;</code></li></ul></li></ol>`,
		"# A `b`":                 `<h2 data-anchor="a-b">A <code>b</code></h2>`,
		"<script>f()</script>":    "&lt;script&gt;f()&lt;/script&gt;",
		"a <img src=x><!-- b -->": "<p>a &lt;img src=x&gt;</p>",
		"[a](unresolved) \\* & b": "<p><span>a</span> * &amp; b</p>",
	} {
		var got string
		b.eval(fmt.Sprintf(`(async () => {
			const { h } = await import('./console/dom.js');
			const { renderMarkdown } = await import('./console/markdown.js');
			return h('div', null, renderMarkdown(%q, () => null)).innerHTML;
		})()`, source), &got)
		if got != want {
			b.t.Errorf("%q is rendered as %s, want %s", source, got, want)
		}
	}

	// No embedded page may show raw markup outside its code.
	noError(b.t, fs.WalkDir(docs.Pages, ".", func(page string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}

		var leftover string
		b.eval(fmt.Sprintf(`(async () => {
			const root = document.createElement('div');
			await (await import('./console/docs.js')).show(root, [%q], {});
			if (!root.querySelector('h2')) return root.textContent;
			root.querySelectorAll('pre, code').forEach((e) => e.replaceWith('code'));
			root.querySelectorAll('p, li').forEach((e) => e.prepend('\n'));
			const markup = /\x60|\*[*\w]|\w\*|\]\(|\|-|## |<[!\/a-z]|&#?\w+;|\\[^\w\s]|^ *[->|] /m;
			const at = root.textContent.search(markup);
			return at < 0 ? '' : root.textContent.slice(Math.max(at - 40, 0), at + 40);
		})()`, page), &leftover)

		if leftover != "" {
			b.t.Errorf("the console does not render this part of %s: %s", page, leftover)
		}
		return nil
	}))
	b.wantNoConsoleErrors()
}

// newBlankOrigin serves an empty page, and returns its origin.
func newBlankOrigin(b *browser) string {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "<!doctype html><p id=blank>")
	}))
	b.t.Cleanup(s.Close)
	return s.URL
}

// testPageOfAnotherOrigin calls a secure node from a page at origin, which the node allows, in a
// browser that is signed in to the node's console.
func testPageOfAnotherOrigin(b *browser, origin, addr, token string) {
	script := fmt.Sprintf(`(async () => {
		const bucket = 'https://%s/v1/buckets/carts', auth = {Authorization: 'Bearer %s'};
		const send = (path, init, read = (r) => r.status) => fetch(bucket + path, init).then(read, () => 'blocked');
		const firstEvent = async (r) => {
			const reader = r.body.pipeThrough(new TextDecoderStream()).getReader(), {value} = await reader.read();
			await reader.cancel();
			return JSON.parse(value.split('\n')[0]).type;
		};
		return [
			await send('/keys/eu-1', {method: 'PUT', body: 'apples', headers: {...auth, 'X-Starling-Meta-By': 'page', 'Idempotency-Key': 'k', 'Idempotency-Age': '0'}}),
			await send('/keys/eu-1', {headers: auth}, (r) => r.headers.get('X-Starling-Meta-By')),
			await send('/keys/us-1', {headers: auth}),
			await send('/changes?prefix=eu-&since=now', {headers: auth}, firstEvent),
			await send('/keys/eu-1'),
			await send('/keys/eu-1', {credentials: 'include'}),
		].join(' ');
	})()`, addr, token)

	for page, want := range map[string]string{
		origin:            "204 page 403 checkpoint 401 blocked",
		newBlankOrigin(b): "blocked blocked blocked blocked blocked blocked",
	} {
		b.visit(page)
		b.waitFor("the page", fmt.Sprintf("location.origin === %q && document.querySelector('#blank')", page))
		var got string
		b.eval(script, &got)
		if got != want {
			b.t.Errorf("a page at %s got %q, want %q", page, got, want)
		}
	}

	b.visit("about:blank")
	b.wantNoConsoleErrors("401", "403", "CORS", "ERR_FAILED", "certificate")
}
