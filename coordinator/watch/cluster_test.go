package watch

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"starling/coordinator"
	"starling/coordinator/coordinatortest"
	"starling/ring"
	"starling/store/bucket"
	"starling/store/datatype"
)

var agreed = coordinator.Consistency{}.WithBucketDefaults(bucket.Properties{Mode: datatype.Linearizable})

var refOf = coordinatortest.Ref

func putReq(key, value string, cons coordinator.Consistency) coordinator.Write {
	w := coordinator.Write{Bucket: "b", Key: key, Consistency: cons}
	w.Op = &datatype.Put{Value: []byte(value)}
	_, _ = rand.Read(w.ID[:]) // It never fails.
	return w
}

func (c *watchCluster) mustPut(at ring.NodeID, req coordinator.Write) coordinator.PutResult {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()

	res, err := c.Coordinators[at].Put(ctx, req)
	if err != nil {
		c.T.Fatalf("put %q at %s: %v", req.Key, at, err)
	}
	return res
}

// withHints enables hinted handoff on every node.
func (c *watchCluster) withHints() *watchCluster {
	for _, id := range c.IDs {
		c.Coordinators[id].Options.Hints = true
	}
	return c
}

// deliverAll drains every hint whose target is usable, as the drainer does.
func (c *watchCluster) deliverAll() {
	c.T.Helper()
	for id, s := range c.Stores {
		for _, h := range s.AllHints() {
			if !c.Coordinators[id].Usable(h.Target) {
				continue
			}
			if err := c.Coordinators[id].Deliver(c.T.Context(), h.Target, h.Ref, h.Object); err != nil {
				c.T.Fatalf("delivering to %s: %v", ring.NodeID(h.Target), err)
			}
			s.RemoveHint(h)
		}
	}
}

func (c *watchCluster) wantValues(at ring.NodeID, req coordinator.GetRequest, want ...string) coordinator.GetResult {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()

	req.Bucket = "b"
	res, err := c.Coordinators[at].Get(ctx, req)
	if err != nil {
		c.T.Fatalf("get %q at %s: %v", req.Key, at, err)
	}

	var got []string
	for _, s := range res.Object.Live(0) {
		got = append(got, string(s.Value))
	}

	if fmt.Sprint(got) != fmt.Sprint(want) {
		c.T.Fatalf("get %q at %s: values %q, want %q", req.Key, at, got, want)
	}
	return res
}
