package e2e

import (
	"fmt"
	"strings"
	"testing"

	"starling/internal/waittest"
)

// A node lowers GOGC once memtables make up most of its heap.
func TestHeadroomExcludesMemtables(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1, "STARLING_REPLICAS=1", "GOGC=", "GOMEMLIMIT=")

	value := strings.Repeat("v", 512<<10)
	for i := range 128 {
		c.do(204, "PUT", 1, fmt.Sprint("/v1/buckets/b/keys/k", i), value)
	}

	waittest.Eventually(t, "GOGC is below its default", func() bool {
		percent := c.metric(1, "go_gc_gogc_percent")
		return percent > 0 && percent < 100
	})
}
