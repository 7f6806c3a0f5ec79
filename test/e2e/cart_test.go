package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"starling/internal/waittest"
)

// 150 clients edit one cart through five nodes. The first owner, which applies all of these edits,
// is paused and then killed while they are in flight. Every client retries at the next node under
// the same idempotency key.
func TestConcurrentEditsOfOneCartSurviveAKill(t *testing.T) {
	t.Parallel()
	const edits, path = 150, keys + "cart"
	c := startCluster(t, 5)
	c.declare("b", `{"conflicts":"map"}`)
	owners := c.owners(1, "b", "cart")
	victim := fmt.Sprint(owners[0])

	// Edit i increments a shared counter, adds a member to a set, and moves item i from the saved
	// items to the lines of the cart.
	type cart struct {
		Milk    int            `json:"milk"`
		Coupons []int          `json:"coupons"`
		Saved   map[string]int `json:"saved"`
		Lines   map[string]int `json:"lines"`
	}

	initial := cart{Coupons: []int{}, Saved: map[string]int{"kept": 1}, Lines: map[string]int{}}
	want := cart{Saved: map[string]int{"kept": 1}, Lines: map[string]int{}}
	for i := 1; i <= edits; i++ {
		initial.Saved[fmt.Sprint(i)] = i
		want.Lines[fmt.Sprint(i)] = i
		want.Milk = want.Milk + i
		want.Coupons = append(want.Coupons, i)
	}

	body, err := json.Marshal(initial)
	noError(t, err)
	c.do(204, "PUT", 1, path+"?consistency=all", string(body))

	var sent, retried, done atomic.Int64
	edit := func(i int) {
		defer done.Add(1)
		patch := fmt.Sprintf(
			`[{"op":"increment","path":"/milk","delta":%[1]d}, {"op":"add-to-set","path":"/coupons","value":%[1]d},
			{"op":"remove","path":"/saved/%[1]d"}, {"op":"set","path":"/lines/%[1]d","value":%[1]d}]`,
			i)

		sent.Add(1)
		for try, deadline := 0, time.Now().Add(time.Minute); ; try++ {
			node := (i+try)%c.n + 1
			a, err := c.try("PATCH", node, path, patch, "Idempotency-Key", fmt.Sprint("edit-", i))
			if err == nil && a.StatusCode == http.StatusOK {
				return
			}
			if err == nil && a.StatusCode != 503 && a.StatusCode != 504 || time.Now().After(deadline) {
				t.Errorf("edit %d failed at n%d: %v, %s", i, node, err, a.text())
				return
			}

			retried.Add(1)
			time.Sleep(20 * time.Millisecond) // The client backs off before it retries.
		}
	}

	var running sync.WaitGroup
	defer running.Wait()

	start := func(first, last int) {
		for i := first; i <= last; i++ {
			running.Go(func() { edit(i) })
		}
	}

	checkCart := func(node int, consistency string) error {
		t.Helper()
		a := c.doWithRetries(200, "GET", node, "cart", "?consistency="+consistency, "")
		var got cart
		noError(t, json.Unmarshal(a.body, &got))

		slices.Sort(got.Coupons)
		if !reflect.DeepEqual(got, want) {
			return fmt.Errorf("n%d returned the cart\n%+v\nwant\n%+v\n%s", node, got, want, c.explain("b", "cart"))
		}
		return nil
	}

	// The pause interrupts the first edits at any stage. The others start during the pause, so that
	// the kill hits edits in flight however fast the machine is.
	start(1, 100)
	waittest.Eventually(t, "the first edit to finish", func() bool { return done.Load() > 0 })

	c.run("pause", victim)
	beforePause := done.Load()
	start(101, edits)
	waittest.Eventually(t, "all edits to start", func() bool { return sent.Load() == edits })

	c.run("kill", victim)
	running.Wait()
	t.Logf("%d edits finished before the pause, and the clients retried %d times", beforePause, retried.Load())
	if retried.Load() == 0 {
		t.Fatal("no edit was retried")
	}

	for _, node := range c.others(owners[:1]) {
		noError(t, checkCart(node, "quorum"))
	}

	c.do(200, "PATCH", owners[1], path, `[{"op":"remove","path":"/coupons"}]`, "Idempotency-Key", "redeem")
	want.Coupons = nil

	// The attempts that only the killed node has stored are late duplicates from a frozen node.
	// They count until they are settled, which must need no further write; see
	// docs/reference/guarantees.md.
	c.run("start", victim)
	waittest.NoError(t, "the late duplicates to be settled", func() error { return checkCart(owners[0], "all") })

	// A repetition of every edit must neither count again nor bring back what has been removed.
	start(1, edits)
	running.Wait()
	for _, node := range c.others(nil) {
		noError(t, checkCart(node, "all"))
	}
}
