//go:build clients

package e2e

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/internal/sleep"
)

// shopCommand returns a Python command that runs in the directory of the example shop.
func shopCommand(t *testing.T, env string, args ...string) *exec.Cmd {
	binary, err := filepath.Abs(filepath.Join(root, "bin", "starling"))
	noError(t, err)

	cmd := pythonCommand(t, args...)
	cmd.Dir = filepath.Join(root, "client", "examples", "shop")
	cmd.Env = append(os.Environ(), "STARLING_BIN="+binary, env)
	return cmd
}

func TestClientsShop(t *testing.T) {
	t.Parallel()
	mustSucceed(t, shopCommand(t, "SHOP_ENDPOINT=", "-m", "pytest", "-p", "no:cacheprovider"))

	c := startCluster(t, 3)
	endpoints := strings.Join(strings.Fields(c.run("endpoints")), ",")
	out, err := shopCommand(t, "STARLING_ENDPOINT="+endpoints, "shop.py").CombinedOutput()
	if want := codeBlocks(t, "docs/recipes/shop.md", "text"); err != nil || string(out) != want {
		t.Fatalf("shop.py printed %s (%v), want %s", out, err, want)
	}

	// The test of crashes runs again and again, while one node after the other is killed.
	done := make(chan struct{})
	var runs sync.WaitGroup
	defer runs.Wait()
	defer close(done)

	runs.Go(func() {
		for {
			cmd := shopCommand(t, "SHOP_ENDPOINT="+endpoints, "-m", "pytest", "-p", "no:cacheprovider", "-k", "crashes")
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("while nodes were killed: %v\n%s", err, out)
				return
			}

			select {
			case <-done:
				return
			default:
			}
		}
	})

	for range 6 {
		node := fmt.Sprint(1 + rand.IntN(c.n))
		_ = sleep.For(t.Context(), rand.N(time.Second))
		c.run("kill", node)
		c.run("start", node)
	}
}

func TestClientsSellEachItemOnce(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.do(http.StatusOK, "PUT", 1, "/v1/buckets/stock", `{"conflicts":"linearizable"}`)

	for language, d := range startDrivers(t) {
		c.do(http.StatusNoContent, "PUT", 1, "/v1/buckets/stock/keys/"+language, "150")
		options := fields{"endpoints": strings.Fields(c.run("endpoints"))}
		options["timeout_ms"], options["attempt_timeout_ms"] = 60_000, 10_000 // The machine may be busy.

		var mu sync.Mutex
		var buyers sync.WaitGroup
		counts, refusals := map[string]bool{}, 0
		for range 200 {
			buyers.Go(func() {
				got := d.do(t.Context(),
					fields{"client": options, "bucket": "stock", "op": "add", "key": language, "delta": -1, "min": 0})

				mu.Lock()
				defer mu.Unlock()
				switch got["error"] {
				case nil:
					counts[fmt.Sprint(got["count"])] = true
				case "condition-failed":
					refusals++
				default:
					t.Errorf("the %s client's add returned %v, want a count or condition-failed", language, got)
				}
			})
		}
		buyers.Wait()

		left := c.do(http.StatusOK, "GET", 2, "/v1/buckets/stock/keys/"+language, "").body
		if len(counts) != 150 || refusals != 50 || !bytes.Equal(left, []byte("0")) {
			t.Errorf("%s: %d distinct sales, %d refusals, and %s left", language, len(counts), refusals, left)
		}
	}
}
