package coordinator

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"starling/store/bucket"
	"starling/store/datatype"
	"starling/store/object"
)

// mergingWrites lists the writes that any owner may apply, and that copy the key's old value into
// the new one. The number before is chosen so that a read after write(before) and write(5) returns
// 5 only if the old value is gone.
var mergingWrites = []struct {
	name   string
	mode   datatype.Mode
	before int64
	write  func(n int64) Write
}{
	{"increment", datatype.Counter, 100, func(n int64) Write { return addReq("k", n) }},
	{"increment without an ID", datatype.Counter, 100, func(n int64) Write {
		w := addReq("k", n)
		w.ID = object.OpID{}
		return w
	}},
}

func (c *cluster) wantShown(mode datatype.Mode, want string) {
	c.t.Helper()
	if got, _ := c.show(c.IDs[0], mode, GetRequest{Key: "k", Consistency: atAll}); got != want {
		c.t.Errorf("got the value %q, want %q", got, want)
	}
}

// A write that begins after a delete was acknowledged is not concurrent with the delete, even if
// the owner that applies the write has missed it.
func TestStaleOwnerDoesNotResurrectDeletedValue(t *testing.T) {
	for _, test := range mergingWrites {
		for _, strict := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/strict=%t", test.name, strict), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCluster(t, 3, nil).withHints().inMode(bucket.Properties{Mode: test.mode})
					current, stale := c.owners("k")[0], c.owners("k")[2]
					c.putWithout(current, test.write(test.before))
					del := putReq("k", "", Consistency{Strict: strict})
					del.Op = &datatype.Delete{}
					del.Scope = datatype.SupersedeRead
					c.putWithout(current, del, stale)

					w := test.write(5)
					w.Consistency.Strict = strict
					c.mustPut(stale, w)
					c.wantShown(test.mode, "5")
				})
			})
		}
	}
}

// The counter has expired only in the replica of the owner that missed its renewal. If that owner
// started a new share, the share would replace its earlier increments on all replicas.
func TestStaleOwnerKeepsIncrementsOfRenewedCounter(t *testing.T) {
	for _, test := range mergingWrites {
		if test.mode != datatype.Counter {
			continue
		}

		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, nil).inMode(counting)
				current, stale := c.owners("k")[0], c.owners("k")[2]
				add := func(delta int64, ttl time.Duration) Write {
					w := test.write(delta)
					w.Op.(*datatype.Add).ExpiresMS = time.Now().Add(ttl).UnixMilli()
					return w
				}

				c.putWithout(stale, add(100, time.Minute))
				c.putWithout(current, add(20, time.Hour), stale)
				time.Sleep(2 * time.Minute)
				if res := c.mustPut(stale, add(3, time.Hour)); res.Count != 123 {
					t.Errorf("the increment returned %d, want 123", res.Count)
				}
				c.wantShown(datatype.Counter, "123")
			})
		})
	}
}

// The read before a merging write must not require more owners than the write does.
func TestMergingWriteSucceedsWithOneOwner(t *testing.T) {
	for _, test := range mergingWrites {
		for name, cons := range map[string]Consistency{"sloppy": {}, "strict with W=1": {W: 1, Strict: true}} {
			t.Run(test.name+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCluster(t, 5, nil).withHints().inMode(bucket.Properties{Mode: test.mode})
					owners := c.owners("k")
					c.refuseOnly(owners[1:]...)
					w := test.write(5)
					w.Consistency = cons
					c.mustPut(owners[0], w)
				})
			})
		}
	}
}
