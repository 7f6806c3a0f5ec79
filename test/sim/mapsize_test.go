package sim

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"starling/client/admin"
	"starling/internal/skiptest"
	"starling/store/datatype"
)

// The simulated maps are small, but must have blocks that a patch does not decode.
func init() { datatype.MaxBlockFields = 4 }

// Every unclean restart gives the coordinating owner a new actor, which the map's version vector
// must keep. Nothing else may accumulate.
func TestMapGrowsOnlyWithUncleanRestarts(t *testing.T) {
	skiptest.Slow(t)

	const path, bytesPerRestart = "/v1/buckets/b/keys/cart", 32
	restarts, editsPerRestart := sized(10, 100), sized(20, 1000)

	// Settling every write keeps the varying length of the log out of the measurement.
	o := Options{Nodes: 3, SettleAt: 1, Settings: []string{fewPartitions, "STARLING_TOMBSTONES_MIN_AGE=0"}}
	withClusterOf(t, o, func(c *Cluster) {
		c.declare("b", `{"conflicts":"map"}`)
		edits := 0
		addAndRemove := func(n int) {
			for range n {
				patch := fmt.Sprintf(`[{"op":%q,"path":"/items","value":%d}]`,
					[...]string{"add-to-set", "remove-from-set"}[edits%2], edits/2)
				a := c.request(1, "PATCH", path+"?consistency=all", patch, "Idempotency-Key", fmt.Sprint(edits))
				if a.Status != http.StatusOK {
					c.t.Fatalf("edit %d: %d %s", edits, a.Status, a.Body)
				}
				edits++
			}
			time.Sleep(settleTime)
		}

		firstOwner := func() admin.ExplainedReplica {
			var doc admin.Explanation
			if err := c.getJSON(1, "/v1/explain/b/cart", &doc); err != nil {
				c.t.Fatal(err)
			}
			return doc.Replicas[0]
		}

		c.awaitStatus(200, 1, "PATCH", path, `[{"op":"add-to-set","path":"/items","value":"kept"}]`)
		addAndRemove(2)
		before := firstOwner()
		for range restarts {
			owner := int(before.Node[1] - '0')
			c.Kill(owner)
			c.Start(owner)
			c.reconnect()
			addAndRemove(editsPerRestart)
		}

		c.await("a purge to prune the retired actors", func() error {
			if v := firstOwner().Vector; len(v) > 8 { // Shorter vectors are not pruned.
				return fmt.Errorf("the object's vector has %d actors", len(v))
			}
			return nil
		})

		if a := c.request(2, "GET", path, ""); string(a.Body) != `{"items":["kept"]}` {
			c.t.Errorf("the map reads %d %s", a.Status, a.Body)
		}

		after := firstOwner()
		const bytesPerActor = 18 // an upper bound for one entry of the object's vector
		grown := after.Siblings[0].Bytes - before.Siblings[0].Bytes +
			(len(after.Vector)-len(before.Vector))*bytesPerActor
		c.t.Logf("%d edits and %d restarts added %d bytes; the vector has %d actors",
			edits, restarts, grown, len(after.Vector))
		if len(after.Siblings) != 1 || grown > restarts*bytesPerRestart {
			c.t.Errorf("the map has %d siblings, want one that has grown by at most %d bytes",
				len(after.Siblings), restarts*bytesPerRestart)
		}
	})
}
