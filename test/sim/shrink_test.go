package sim

import (
	"fmt"
	"net/http"
	"testing"

	"starling/store/datatype"
)

// No node bootstraps a partition while a cluster shrinks below three nodes. The leaving nodes must
// therefore hand over the idempotency records that the last node has missed.
func TestLastNodeRecognizesRetriesThatOthersHaveSettled(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		const path, increments = "/v1/buckets/b/keys/k", 2 * datatype.SettleAt
		c.declare("b", `{"conflicts":"counter"}`)
		increment := func(i, id int) {
			c.await("an increment to succeed", func() error {
				a := c.request(i, "POST", path+"/add", `{"delta":1}`, "Idempotency-Key", fmt.Sprint(id))
				return errorUnless(a.Status == http.StatusOK)
			})
		}

		c.Stop(1)
		for id := range increments {
			increment(2, id)
		}
		c.Start(1)

		for _, i := range []int{2, 3} {
			c.changeMember(1, "leave", i)
			<-c.member(i).done
		}

		increment(1, 0)
		if a := c.request(1, "GET", path, ""); string(a.Body) != fmt.Sprint(increments) {
			c.t.Errorf("after a retry, the counter reads %d %s, want %d", a.Status, a.Body, increments)
		}
	}, fewPartitions)
}
