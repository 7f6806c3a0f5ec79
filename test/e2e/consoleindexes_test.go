package e2e

import "fmt"

// testConsoleQueriesIndexes has its own cluster, because it kills nodes.
func testConsoleQueriesIndexes(b *browser) {
	c := startCluster(b.t, 3)
	c.declare("articles", `{"conflicts":"lww","indexes":{"by_author":["/author","/likes"],"by_id":["/id"]}}`)
	for i := range 60 {
		c.do(204, "PUT", 1, fmt.Sprintf("/v1/buckets/articles/keys/a%02d?consistency=all", i),
			fmt.Sprintf(`{"author":"ada","likes":%d,"id":%d,"draft":%t}`, i, 1<<60+i, i%2 == 0))
	}

	b.visit(c.url(1, "/#/buckets/articles"))
	b.click(`#index-links a[href$="by_author"]`)
	b.waitFor("the state of the last member", text("#index-status", "n3 ready"))

	b.fill("#query-equal0", `["ada","bob"]`)
	b.fill("#query-from", "3")
	b.pick("#query-from-operator", "gt")
	b.pick("#query-order", "descending")
	b.click("#query-run")
	b.waitFor("the first page", listedKeys(50, "a59"))
	b.click("#next-page")
	b.waitFor("the last page", listedKeys(6, "a09")+" && document.querySelector('#next-page').disabled")
	b.inspect("bucket-query")

	b.click("#query-count")
	b.waitFor("the count", text("#key-page", "56 documents match"))

	b.fill("#query-where", "/draft = true\n/likes<7\n/author prefix a\n/deleted exists false")
	b.click("#query-run")
	b.waitFor("the filtered documents", listedKeys(2, "a06"))
	b.click("#query-count")
	b.waitFor("the count with a filter", text("#key-page", "2 documents match"))

	orders := c.ordersTable(1, "orders")
	noError(b.t, orders.create())
	orders.addIndex()
	noError(b.t, orders.put("ada", 1, "state", "open", "code", []byte{1}))
	b.visit(c.url(1, "/#/buckets/orders"))
	b.click(`#index-links a[href$="by_state"]`)
	b.fill("#query-equal0", "open")
	b.click("#query-run")
	b.waitFor("the item of a table", listedKeys(1, "ada/p5011"))
	b.visit(c.url(1, "/#/buckets/articles?index=by_author"))
	b.waitFor("the form of the first bucket", text(".query-form", "/author equals"))

	b.pick("#query-index", "by_id")
	b.waitFor("the fields of the other index", text(".query-form", "/id equals"))
	b.fill("#query-equal0", fmt.Sprint(1<<60+1))
	b.click("#query-run")
	b.waitFor("the document with an ID of 64 bits", listedKeys(1, "a01"))
	b.wantNoConsoleErrors()

	c.onEach("kill", 2, 3)
	b.eval("location.reload()", nil)
	b.waitFor("the node's error", text("#key-page [role=alert]", "The query failed"))
	b.waitFor("the members that are down", text("#index-status", "n3 unreachable"))
	b.inspect("bucket-query-failed")

	b.click("#query-partial")
	b.click("#query-run")
	b.waitFor("a partial result", listedKeys(1, "a01")+" && "+text("#key-page .tag", "partial"))
	b.inspect("bucket-query-partial")

	// A real build would finish before the page could show it.
	b.eval(`{
		const send = fetch, nodes = [{node: 'n1', state: 'building', progress: 0.25, disk_bytes: 4 << 20}];
		const status = {indexes: [{name: 'by_id', fields: ['/id'], nodes}]};
		fetch = async (path, o) => path.endsWith('/indexes') ? Response.json(status) : send(path, o);
	}`, nil)
	b.waitFor("the progress of a build", text("#index-status", "n1 25 % built, 4.0 MiB"))
	b.inspect("bucket-index-build")

	b.visit("about:blank") // The page must stop polling before its node stops.
	b.wantNoConsoleErrors("503")
}
