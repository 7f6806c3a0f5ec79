package gc

import (
	"context"
	"fmt"

	"starling/internal/clustertest"
	"starling/ring"
	"starling/store/object"
)

const partitions = 16

var nodeID = clustertest.NodeID

// keyIn returns the n-th key of a partition.
func keyIn(partition, n int) object.Ref {
	for k := 0; ; k++ {
		key := fmt.Sprintf("key-%d", k)
		if ring.Partition("b", key, partitions) != partition {
			continue
		}
		n--
		if n < 0 {
			return object.Ref{Partition: uint32(partition), Bucket: "b", Key: key}
		}
	}
}

// hookedContext calls hook whenever Err is called, which a purge does just before each write.
type hookedContext struct {
	context.Context
	hook func()
}

func (c hookedContext) Err() error {
	c.hook()
	return c.Context.Err()
}
