package sim

import (
	"fmt"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/waittest"
)

// Only n1 has a client. Its requests must not throttle any node while they are fast, and must also
// throttle the other replicas once they are slow.
func TestBackgroundWorkYieldsOnlyToDelayedClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 3})
		defer c.StopAll()

		writeAndCheck := func(d time.Duration, pressure string) error {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(30 * time.Millisecond) {
				if r := c.request(1, "PUT", "/v1/buckets/b/keys/k?consistency=all", "v"); r.Status != 204 {
					t.Fatalf("PUT: %d %s", r.Status, r.Body)
				}
			}

			for i := 1; i <= 3; i++ {
				if got := c.counter(i, "starling_background_pressure_ratio"); (got == "0") != (pressure == "zero") {
					return fmt.Errorf("the pressure of n%d is %s, want it to be %s", i, got, pressure)
				}
			}
			return nil
		}

		if err := writeAndCheck(time.Second, "zero"); err != nil {
			t.Error(err)
		}

		// A replica adopts the coordinator's pressure for 500 ms after each request, and the slow
		// link can delay its reply for that long. The pressure may therefore have lapsed by the
		// time that a single put returns, so the test needs many samples.
		c.net.add(linkFaults{slow: 1}, link{ip(2), ip(1)})
		waittest.NoError(t, "all nodes to be throttled",
			func() error { return writeAndCheck(time.Second, "positive") }, waittest.Within(time.Minute))
		c.net.heal()
		if err := writeAndCheck(6*time.Second, "zero"); err != nil {
			t.Error(err)
		}
	})
}

// A client on a slow link says nothing about the load of the node.
func TestSlowUploadDoesNotThrottleBackgroundWork(t *testing.T) {
	withCluster(t, 1, func(c *Cluster) {
		body, upload := io.Pipe()
		go func() {
			defer func() { _ = upload.Close() }()
			for range 3 {
				_, _ = upload.Write([]byte("v"))
				time.Sleep(time.Second)
			}
		}()

		req, _ := http.NewRequest("PUT", c.URL(1)+"/v1/buckets/b/keys/k", body)
		resp, err := c.Client().Do(req)
		if err != nil || resp.StatusCode != http.StatusNoContent {
			c.t.Fatalf("PUT: %v, %v", resp, err)
		}

		_ = resp.Body.Close()
		time.Sleep(300 * time.Millisecond) // The node evaluates latency in windows of 250 ms.
		if got := c.counter(1, "starling_background_pressure_ratio"); got != "0" {
			c.t.Errorf("the pressure is %s, want 0", got)
		}
	})
}
