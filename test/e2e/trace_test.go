package e2e

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"starling/client/admin"
	"starling/internal/waittest"
)

func TestTraces(t *testing.T) {
	simulate(t, 4, nil, func(t *testing.T, c *cluster) {
		const key = "/v1/buckets/b/keys/secret"
		owners := c.owners(1, "b", "secret")
		other := c.others(owners)[0]
		slow := fmt.Sprint(owners[2])
		c.do(204, "PUT", other, key, "secret", "X-Starling-Trace", "t")
		c.wantSpans(other, `^put 204 .*bucket:b`, `put/forward n. ok`,
			`forward/coordinate ok .*w:2`, `coordinate/write ok`, `coordinate/sync ok`,
			`(?s)(coordinate/replicate n. ok.*){2}`)

		c.do(200, "PUT", 1, "/v1/buckets/c", `{"conflicts":"counter"}`, "Content-Type", "application/json")
		c.do(200, "POST", 1, "/v1/buckets/c/keys/secret/add", `{"delta":1}`,
			"Idempotency-Key", "secret", "X-Starling-Trace", "t")
		c.wantSpans(1, `^add 200`, `/read n. ok`, `/replicate n. ok`)

		c.run("stop", slow)
		c.runWith([]string{"STARLING_TEST_REPLICA_DELAY=300ms"}, "start", slow)
		waittest.Eventually(t, "the slow owner is used again", func() bool {
			a, err := c.try("PUT", owners[0], key+"?pw=3", "secret")
			return err == nil && a.StatusCode == 204
		})

		c.do(204, "DELETE", owners[0], key, "", "X-Starling-Trace", "t")
		c.wantSpans(owners[0], `delete/read ok`, `delete/read n. ok`, `delete/replicate n`+slow+` ok .* late`)

		c.run("kill", slow)
		c.do(204, "PUT", owners[0], key, "secret", "X-Starling-Trace", "t")
		c.wantSpans(owners[0], `put/replicate n`+slow+` .* failed`,
			fmt.Sprintf(`put/replicate n%d ok .*hint_for:n%s`, other, slow))

		c.do(200, "GET", owners[0], key+"?r=3", "", "X-Starling-Trace", "t")
		c.wantSpans(owners[0], fmt.Sprintf(`get/read n%d ok .*fallback:true`, other))
	})
}

// wantSpans waits for the trace "t" of a node, and matches patterns against it. Each
// span is a line: parent/name peer outcome attributes [failed] [late].
func (c *cluster) wantSpans(node int, patterns ...string) {
	c.t.Helper()
	var doc admin.Trace
	waittest.Eventually(c.t, "the trace is complete", func() bool {
		body := c.do(200, "GET", node, "/v1/trace/t", "").body
		if strings.Contains(string(body), "secret") {
			c.t.Fatalf("a key or a value in %s", body)
		}
		doc = admin.Trace{}
		return json.Unmarshal(body, &doc) == nil && doc.State == admin.TraceComplete
	})

	text := ""
	parents := map[string]string{}
	for _, s := range doc.Spans {
		parents[s.ID] = s.Name + "/"
		text += fmt.Sprintf("%s%s %s %v",
			parents[s.Parent], strings.TrimSpace(s.Name+" "+s.Peer), s.Outcome, s.Attributes)
		if s.Failed {
			text += " failed"
		}
		if s.StartMS+s.DurationMS > doc.Spans[0].DurationMS {
			text += " late"
		}
		text += "\n"
	}

	for _, p := range patterns {
		if !regexp.MustCompile(p).MatchString(text) {
			c.t.Errorf("no %s in\n%s", p, text)
		}
	}
}
