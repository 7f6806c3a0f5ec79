package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"starling/client"
	"starling/store/datatype"
)

// listAll pages through the keys of bucket b at node i.
func (c *cluster) listAll(i int, query string) (keys []string, pages int) {
	c.t.Helper()
	for after := ""; ; pages++ {
		a := c.do(200, "GET", i, "/v1/buckets/b/keys?after="+url.QueryEscape(after)+query, "")
		var page struct {
			Keys     []struct{ Key string }
			Next     string
			Complete bool
		}

		if err := json.Unmarshal(a.body, &page); err != nil {
			c.t.Fatalf("%v in %s", err, a.body)
		}

		for _, k := range page.Keys {
			keys = append(keys, k.Key)
		}

		if page.Complete {
			return keys, pages + 1
		}
		if page.Next <= after {
			c.t.Fatalf("cursor did not advance: after=%q, next=%q", after, page.Next)
		}
		after = page.Next
	}
}

// lines returns the keys of a streamed listing, and its last line if that line is an error.
func lines(t *testing.T, body []byte) (keys []string, failed string) {
	t.Helper()
	for line := range strings.Lines(string(body)) {
		var doc struct {
			Key   string
			Error json.RawMessage
		}

		if err := json.Unmarshal([]byte(line), &doc); err != nil {
			t.Fatalf("%v in %q", err, line)
		}
		if doc.Error != nil {
			return keys, line
		}
		keys = append(keys, doc.Key)
	}

	return keys, ""
}

// After 2000 keys are written and some are deleted, every node lists the rest in order, even with
// one node down.
func TestListingWithANodeDown(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 5)
	const n = 2000
	name := func(k int) string { return fmt.Sprintf("user/%04d", k) }
	var all []string
	deletes := make([][]map[string]any, c.n)

	for k := range n {
		all = append(all, name(k))
		if k%4 == 0 {
			deletes[k%c.n] = append(deletes[k%c.n], map[string]any{"op": "delete", "key": name(k)})
		}
	}

	c.fill(c.others(nil), all, func(key string) string { return key })
	for i, ops := range deletes {
		c.mustBatch(204, (i+1)%c.n+1, "", ops)
	}

	c.do(204, "PUT", 1, "/v1/buckets/other/keys/user", "of another bucket")
	var want []string
	for k := range n {
		if k%4 != 0 {
			want = append(want, name(k))
		}
	}

	check := func(when string, nodes ...int) {
		t.Helper()
		for _, i := range nodes {
			if got, pages := c.listAll(i, "&limit=400"); !slices.Equal(got, want) || pages < 4 {
				t.Errorf("%s, at n%d: %d keys in %d pages, want %d", when, i, len(got), pages, len(want))
			}
			a := c.do(200, "GET", i, "/v1/buckets/b/keys", "", "Accept", "application/x-ndjson")
			if got, failed := lines(t, a.body); !slices.Equal(got, want) || failed != "" {
				t.Errorf("%s, streamed by n%d: %d keys, want %d, %s", when, i, len(got), len(want), failed)
			}
		}
	}

	check("with all nodes", 1, 2, 3, 4, 5)
	c.run("kill", "3")
	check("with n3 dead", 1, 2, 4, 5)

	if got, _ := c.listAll(1, "&prefix=user/19&consistency=one"); !slices.Equal(got, want[len(want)-75:]) {
		t.Errorf("with a prefix: %d keys", len(got))
	}
	c.wantRejected(c.do(503, "GET", 1, "/v1/buckets/b/keys?consistency=all", ""), "/problems/quorum-not-reached")

	a := c.do(200, "GET", 2, "/v1/buckets/b/keys?values=true&after=user/1997&limit=5", "")
	text := string(a.body)
	if !strings.Contains(text, `"value":"user/1998"`) ||
		!strings.Contains(text, `"complete":true`) || strings.Contains(text, "1997") {
		t.Errorf("with values: %s", a.body)
	}

	out := c.starling(0, 4, "ls", "b", "--prefix", "user/000")
	if out != "user/0001\nuser/0002\nuser/0003\nuser/0005\nuser/0006\nuser/0007\nuser/0009\n" {
		t.Errorf("starling ls: %q", out)
	}

	out = c.starling(0, 4, "ls", "b", "-o", "json", "--limit", "1500")
	var doc struct{ Keys []struct{ Key string } }
	if err := json.Unmarshal([]byte(out), &doc); err != nil || len(doc.Keys) != len(want) {
		t.Errorf("starling ls -o json: %d keys, %v", len(doc.Keys), err)
	}
}

// One owner is down during the deletes. No key returns when that owner does.
func TestDeleteByPrefixInEveryMode(t *testing.T) {
	simulate(t, 3, nil, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		o := newOperator(t, c.sim.Cluster, 2, "")
		for _, mode := range datatype.ModeNames() {
			o.mustSucceed(o.CreateBucket(ctx, mode, client.BucketProperties{Conflicts: mode}))
			for _, key := range []string{"user/42/a", "user/42/\xff", "user/420/a"} {
				if mode == "counter" {
					o.mustSucceed(o.Add(ctx, mode, key, 1, nil))
				} else {
					o.put(mode, key, cmp.Or(map[string]string{"map": `{"a":1}`}[mode], "1"), "")
				}
			}
		}

		c.run("kill", "3")
		for _, mode := range datatype.ModeNames() {
			done, err := o.DeletePrefix(ctx, mode, "user/42/", &client.DeletePrefixOptions{DryRun: true})
			if want := []string{"user/42/a", "user/42/\xff"}; err != nil || !slices.Equal(done.Sample, want) {
				t.Errorf("%s: the dry run found %q, %v; want %q", mode, done.Sample, err, want)
			}
			if done, err = o.DeletePrefix(ctx, mode, "user/42/", nil); err != nil || done.Count != 2 {
				t.Errorf("%s: deleted %d keys, %v; want 2", mode, done.Count, err)
			}
		}

		_, err := o.DeletePrefix(ctx, "lww", "user/",
			&client.DeletePrefixOptions{Consistency: client.Consistency{Level: client.All}})
		if err == nil {
			t.Error("a delete at the level all succeeded while an owner was down")
		}

		c.run("start", "3")
		c.awaitConvergence(1, nil)
		for _, mode := range datatype.ModeNames() {
			if left := o.contents(mode, dataOf); len(left) != 1 || left["user/420/a"] == "" {
				t.Errorf("%s: the remaining keys are %q, want only user/420/a", mode, left)
			}
		}
	})
}
