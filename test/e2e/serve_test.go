package e2e

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"starling/internal/waittest"
)

const keys = "/v1/buckets/b/keys/"

func TestAnyNodeServesAnyKeyWithOneNodeDown(t *testing.T) {
	simulate(t, 5, nil, func(t *testing.T, c *cluster) {
		for _, level := range []string{"one", "quorum", "all"} {
			for i := 1; i <= 5; i++ {
				path := fmt.Sprintf("%sk-%s-%d?consistency=%s", keys, level, i, level)
				c.do(204, "PUT", i, path, level)

				// A get at consistency one may read a replica that the put has not reached yet.
				waittest.Eventually(t, "the value at "+level, func() bool {
					a, err := c.try("GET", i%5+1, path, "")
					if level != "one" && (err != nil || a.StatusCode != 200) {
						t.Fatalf("GET %s: %v %d", path, err, a.StatusCode)
					}
					return err == nil && string(a.body) == level
				})
			}
		}

		owners := c.owners(1, "b", "k")
		down := owners[0]
		c.do(204, "PUT", down, keys+"k?consistency=all", "before")
		c.run("kill", fmt.Sprint(down))

		for i := 1; i <= 5; i++ {
			if i == down {
				continue
			}
			value := fmt.Sprint("from n", i)
			seen := c.do(200, "GET", i, keys+"k", "")
			c.do(204, "PUT", i, keys+"k", value, "X-Starling-Context", seen.context())
			if a := c.do(200, "GET", i, keys+"k", ""); string(a.body) != value {
				t.Fatalf("n%d read %q, want %q", i, a.body, value)
			}
		}

		c.run("start", fmt.Sprint(down))
		a := c.do(200, "GET", down, keys+"k?consistency=one", "")
		if string(a.body) != "before" && !strings.HasPrefix(string(a.body), "from") {
			t.Fatalf("after its restart n%d reads %q", down, a.body)
		}

		last := c.do(200, "GET", down, keys+"k?consistency=quorum", "")
		c.do(204, "PUT", down, keys+"k?consistency=all", "after", "X-Starling-Context", last.context())
		if a := c.do(200, "GET", down, keys+"k?consistency=one", ""); string(a.body) != "after" {
			t.Fatalf("n%d reads %q, want what it acknowledged", down, a.body)
		}
	})
}

func TestQuorumErrorReportsRequiredAndReceived(t *testing.T) {
	simulate(t, 5, nil, func(t *testing.T, c *cluster) {
		down := c.owners(1, "b", "k")[0]
		c.run("kill", fmt.Sprint(down))
		for i := 1; i <= 5; i++ {
			if i == down {
				continue
			}

			for _, method := range []string{"PUT", "GET"} {
				body := map[string]string{"PUT": "x"}[method]
				p := c.do(503, method, i, keys+"k?consistency=all&sloppy=false", body).problem(t)
				if p.Required == nil || p.Received == nil || p.MaybeApplied == nil || *p.Required != 3 {
					t.Errorf("%s at n%d: %+v, want 3 required, how many answered, and whether it may have been applied",
						method, i, p)
					continue
				}

				// A coordinator that knows that an owner is down rejects the write without starting
				// it.
				begun := *p.Received == 2
				if !begun && (method == "GET" || *p.Received != 0) || *p.MaybeApplied != (begun && method == "PUT") {
					t.Errorf("%s at n%d: %d of 3, maybe applied: %v: %s",
						method, i, *p.Received, *p.MaybeApplied, p.Detail)
				}
			}
		}
	})
}

func TestSiblingCreationAndResolution(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	path := keys + "cart"
	first := c.do(200, "PUT", 1, path, "base", "Prefer", "return=representation")
	token := first.context()
	c.do(204, "PUT", 1, path, "red", "X-Starling-Context", token, "Content-Type", "text/plain")
	c.do(204, "PUT", 2, path, "blue", "X-Starling-Context", token, "Content-Type", "text/plain")

	a := c.do(300, "GET", 3, path, "", "Accept", "application/json")
	var js struct {
		Context  string
		Siblings []struct{ Dot, Encoding, Value string }
	}

	if err := json.Unmarshal(a.body, &js); err != nil {
		t.Fatal(err)
	}

	var values []string
	for _, s := range js.Siblings {
		values = append(values, s.Value)
	}
	wantBoth(t, "json", values)

	a = c.do(300, "GET", 3, path, "", "Accept", "multipart/mixed")
	_, params, err := mime.ParseMediaType(a.Header.Get("Content-Type"))
	if err != nil {
		t.Fatal(err)
	}

	values = nil
	for r := multipart.NewReader(strings.NewReader(string(a.body)), params["boundary"]); ; {
		part, err := r.NextPart()
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(part)
		values = append(values, string(b))
	}

	wantBoth(t, "multipart", values)

	c.do(204, "PUT", 2, path, "purple", "X-Starling-Context", js.Context)
	if a := c.do(200, "GET", 1, path, ""); string(a.body) != "purple" {
		t.Fatalf("after resolution: %q", a.body)
	}

	c.do(204, "DELETE", 3, path, "")
	deleted := c.do(404, "GET", 1, path, "")
	if deleted.context() == "" {
		t.Fatal("the 404 of a deleted key has no context")
	}

	c.do(204, "PUT", 2, path, "again", "X-Starling-Context", deleted.context())
	if a := c.do(200, "GET", 3, path, ""); string(a.body) != "again" {
		t.Fatalf("written again: %q", a.body)
	}
}

func wantBoth(t *testing.T, form string, values []string) {
	t.Helper()
	if len(values) != 2 || !(values[0] == "red" && values[1] == "blue" || values[0] == "blue" && values[1] == "red") {
		t.Fatalf("%s siblings %q, want red and blue", form, values)
	}
}

func TestKillOfAllNodesLosesNoAcknowledgedWrite(t *testing.T) {
	t.Parallel()
	const writes, together, connections = 4000, 50, 16
	c := startCluster(t, 5)
	value := func(k int) string {
		sum := sha256.Sum256(fmt.Append(nil, k))
		return strings.Repeat(fmt.Sprintf("%x", sum), 16) // 1 KiB
	}

	operations := func(op string, from int) (ops []map[string]any) {
		for k := from; k < from+together; k++ {
			ops = append(ops, map[string]any{"op": op, "key": fmt.Sprint(k)})
			if op == "put" {
				ops[k-from]["value"] = value(k)
			}
		}
		return ops
	}

	each := func(do func(from int) error) {
		t.Helper()
		var wg sync.WaitGroup
		errs := make(chan error, connections)
		for w := range connections {
			wg.Go(func() {
				for from := w * together; from < writes; from += connections * together {
					if err := do(from); err != nil {
						errs <- err
						return
					}
				}
			})
		}

		wg.Wait()
		close(errs)
		for err := range errs {
			t.Error(err)
		}

		if t.Failed() {
			t.FailNow()
		}
	}

	each(func(from int) error {
		if from%(5*together) == 0 { // A fifth of the groups use single requests.
			for k := from; k < from+together; k++ {
				a, err := c.try("PUT", k%5+1, fmt.Sprint(keys, k), value(k))
				if err != nil || a.StatusCode != 204 {
					return fmt.Errorf("PUT %d: %v, %s", k, err, a.text())
				}
			}
			return nil
		}

		for k, r := range c.batch(from/together%5+1, "", operations("put", from)...) {
			if r["status"] != 204.0 {
				return fmt.Errorf("a batch with a PUT of %d: %v", from+k, r)
			}
		}

		return nil
	})

	var kills sync.WaitGroup
	for i := 1; i <= 5; i++ {
		kills.Go(func() { c.run("kill", fmt.Sprint(i)) })
	}

	kills.Wait()
	c.run("up", "5")
	each(func(from int) error {
		for k, r := range c.batch((from/together+2)%5+1, "", operations("get", from)...) {
			if r["status"] != 200.0 || r["value"] != value(from+k) {
				return fmt.Errorf("GET %d: %.200v", from+k, r)
			}
		}
		return nil
	})
}

// Nodes that join a cluster with data receive their partitions, whether they join singly or
// together. Afterwards each owner can serve all of its keys from its own replica.
func TestAddedNodesReceiveTheirPartitions(t *testing.T) {
	const count = 300
	simulate(t, 3, nil, func(t *testing.T, c *cluster) {
		for k := range count {
			c.do(204, "PUT", k%3+1, fmt.Sprint(keys, k, "?consistency=all"), fmt.Sprint("value ", k))
		}

		c.run("add")
		c.run("add")
		settled := func() bool {
			a, err := c.try("GET", 1, "/v1/cluster", "")
			var st struct {
				Members []struct {
					State   string
					Pending int
				}
			}
			if err != nil || json.Unmarshal(a.body, &st) != nil || len(st.Members) != 5 {
				return false
			}

			for _, m := range st.Members {
				if m.State != "active" || m.Pending > 0 {
					return false
				}
			}

			return true
		}

		waittest.Eventually(t, "five active members and nothing pending", settled)
		moved := 0
		for k := range count {
			for _, o := range c.owners(5, "b", fmt.Sprint(k)) {
				if o > 3 {
					moved++
				}
				a := c.do(200, "GET", o, fmt.Sprint(keys, k, "?consistency=one"), "")
				if string(a.body) != fmt.Sprint("value ", k) {
					t.Fatalf("owner n%d of key %d holds %q", o, k, a.body)
				}
			}
		}

		if moved < count/2 {
			t.Fatalf("the new nodes own only %d of %d replicas", moved, 3*count)
		}
	})
}

func TestNodeLogsItsMemoryBudget(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, "STARLING_MEMORY_LIMIT=256MiB", "STARLING_MAX_VALUE_BYTES=1MiB")
	log, err := os.ReadFile(filepath.Join(c.home, "n1", "log"))
	noError(t, err)

	for _, want := range []string{"memory budget", "memory_limit_mib", "go_runtime_mib", "cache_mib"} {
		if !strings.Contains(string(log), want) {
			t.Errorf("the log lacks %q", want)
		}
	}
}
