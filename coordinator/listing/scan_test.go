package listing

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/internal/clustertest"
	"starling/internal/rpc/rpctest"
	"starling/internal/skiptest"
	"starling/ring"
	"starling/store/object"
	"starling/store/varint"
)

// scanPage returns one page of a scan. The position passes through its encoding, as it does between
// the requests of a client.
func (c *listCluster) scanPage(node ring.NodeID, s Scan, req Request, at Position) (Page, Position, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()

	s.List, s.Partitions = c.listers[node].List, testPartitions
	req.Bucket = c.stored

	r := varint.NewReader(at.Append(nil))
	return s.Next(ctx, req, ReadPosition(&r))
}

// scanAll returns all keys of a scan through the first node.
func (c *listCluster) scanAll(req Request) (entries []object.Entry) {
	c.T.Helper()
	for at, hasMore := (Position{}), true; hasMore; {
		page, next, err := c.scanPage(c.IDs[0], Scan{Prefixes: []string{""}}, req, at)
		if err != nil {
			c.T.Fatal(err)
		}

		entries = append(entries, page.Entries...)
		at, hasMore = next, page.More
	}
	return entries
}

// changeRing moves the partitions to a random subset of the nodes. Each new owner receives the
// rows of the owner that it replaces, so the replicas disagree as before.
func (c *listCluster) changeRing(rng *rand.Rand, epoch uint64) {
	all := c.Ring.Members()
	members := make([]ring.Member, 3+rng.IntN(len(all)-2))
	for i, k := range rng.Perm(len(all))[:len(members)] {
		members[i] = all[k]
	}

	r, err := ring.New(c.Ring.Config(), members)
	if err != nil {
		c.T.Fatal(err)
	}

	before, after := c.Latest, clustertest.StableView(r, epoch)
	for p := range testPartitions {
		old, current := before.Placement(p).Owners, after.Placement(p).Owners
		leaving := slices.DeleteFunc(slices.Clone(old), ring.In(current))

		for i, id := range slices.DeleteFunc(slices.Clone(current), ring.In(old)) {
			c.movePartition(uint32(p), leaving[i], id)
		}
	}

	// An owner installs the new view before it drops a partition, but another node may lag behind.
	c.Latest = after
	stale := c.IDs[rng.IntN(len(c.IDs))]
	for _, id := range c.IDs {
		if id != stale || before.Ring().Load(id) > 0 {
			c.Coordinators[id].Replica.SetView(after)
		}
	}
}

func (c *listCluster) movePartition(partition uint32, from, to ring.NodeID) {
	list, err := c.Stores[from].List(c.stored, "")
	if err != nil {
		c.T.Fatal(err)
	}

	list.KeepValues(MaxBytes)
	rows, err := list.Read(partition, object.Span{}, MaxRows)
	err = cmp.Or(err, list.Close(), c.Stores[from].DropPartition(partition))

	for _, row := range rows {
		_, mergeErr := c.Stores[to].Merge(row.Ref, row.Object)
		err = cmp.Or(err, mergeErr)
	}
	if err != nil {
		c.T.Fatal(err)
	}
}

// For any segments, prefixes, page size and budget, the pages together hold each of the latest
// writes exactly once. The replicas disagree, every page has another coordinator, the ring changes
// between pages, and some pages are resumed from one of their keys.
func TestScanMatchesModel(t *testing.T) {
	skiptest.Slow(t)

	for seed := range uint64(8) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 9))
			c := newListCluster(t, 5)
			c.stored = ring.WithDelimiter("b", []string{"", "/"}[seed%2])
			model := c.fillRandomly(rng)

			epoch := uint64(0)
			for range 5 {
				prefixes := [][]string{{""}, {""}, {"a"}, {"a/"}, {"/", "a/", "b"}}[rng.IntN(5)]
				req := Request{Limit: 1 + rng.IntN(1<<rng.IntN(9)), Values: rng.IntN(2) == 0}
				count := []int{1, 1, 3, testPartitions + 6}[rng.IntN(4)]

				var got []object.Entry
				for index := range count {
					s := Scan{Prefixes: prefixes, Segment: Segment{index, count}}

					for at, hasMore := (Position{}), true; hasMore; {
						if rng.IntN(60) == 0 {
							epoch++
							c.changeRing(rng, epoch)
						}

						node := c.IDs[rng.IntN(len(c.IDs))]
						c.listers[node].bounds.rows = 1 + rng.IntN(1<<rng.IntN(12))
						page, next, err := c.scanPage(node, s, req, at)
						if err != nil || len(page.Entries) > req.Limit || page.More && next == at {
							t.Fatalf("seed %d: the page after %+v has %d keys and the error %v",
								seed, at, len(page.Entries), err)
						}

						if n := rng.IntN(4*len(page.Entries) + 1); n < len(page.Entries) {
							page.Entries, page.More = page.Entries[:n+1], true
							next = next.Past(page.Entries[n].Ref)
						}

						got = append(got, page.Entries...)
						at, hasMore = next, page.More
					}
				}

				want := maps.Clone(model)
				maps.DeleteFunc(want, func(key, _ string) bool {
					return !slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(key, p) })
				})

				slices.SortFunc(got, func(a, b object.Entry) int { return cmp.Compare(a.Ref.Key, b.Ref.Key) })
				if err := compareWithModel(got, req, want); err != nil {
					t.Fatalf("seed %d, prefixes %q, %d segments, limit %d: %v", seed, prefixes, count, req.Limit, err)
				}
			}
		})
	}
}

func (c *listCluster) totalReads() (calls, seeks int64) {
	for _, n := range c.reads {
		calls += n.calls.Swap(0)
		seeks += n.seeks.Swap(0)
	}
	return calls, seeks
}

func TestScanCost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)
		const keys = 2000
		for i := range keys {
			c.store(fmt.Sprint(i), written(1, "v", false), 0, 1, 2)

			if i == 500 {
				c.scanAll(Request{Limit: MaxLimit})
				if calls, _ := c.totalReads(); calls != 2 {
					t.Errorf("a bucket that fits on a page took %d calls, want one round of 2", calls)
				}
			}
		}

		// A listing would seek twice in each partition for each of its 40 pages.
		if got := c.scanAll(Request{Limit: 50}); len(got) != keys {
			t.Errorf("got %d keys, want %d", len(got), keys)
		}
		if _, seeks := c.totalReads(); seeks > 8*testPartitions {
			t.Errorf("the scan took %d seeks, want a few for each of %d partitions", seeks, testPartitions)
		}
	})
}

func TestScanOfAFewKeysTakesOnePage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 3)
		const keys = 11
		for i, stored := 0, 0; stored < keys; i++ { // Every sixth partition gets a key.
			if key := fmt.Sprint(i); ring.Partition(c.stored, key, testPartitions) == 6*stored {
				c.store(key, written(1, "v", false), 0, 1, 2)
				stored++
			}
		}

		page, _, err := c.scanPage(c.IDs[0], Scan{Prefixes: []string{""}}, Request{Limit: keys + 1}, Position{})
		if err != nil || len(page.Entries) != keys || page.More {
			t.Errorf("got %d keys and the error %v, want a last page of %d", len(page.Entries), err, keys)
		}
	})
}

// A caller's grants can narrow to one partition key between two pages.
func TestScanStartsALaterPartitionAtItsFirstKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newOrdersCluster(t)
		at := Position{Partition: ring.Partition(c.stored, "ann", testPartitions) - 1, After: "zoe"}

		page, _, err := c.scanPage(c.IDs[0], Scan{Prefixes: []string{"ann/"}}, Request{Limit: MaxLimit}, at)
		if err != nil || len(page.Entries) != 500 {
			t.Errorf("got %d keys and the error %v, want 500", len(page.Entries), err)
		}
	})
}

func TestScanNeverSkipsAPartitionWithoutAQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newListCluster(t, 5)
		c.Net.SetFault(rpctest.Down, c.IDs[3], c.IDs[4])

		var err error
		at := Position{Width: 1}
		for page := (Page{More: true}); err == nil; {
			if !page.More {
				t.Fatal("the scan completed although two owners of some partitions are down")
			}
			page, at, err = c.scanPage(c.IDs[0], Scan{Prefixes: []string{""}}, Request{Limit: 10}, at)
		}

		for p := range at.Partition {
			if owners := ring.In(c.Latest.Placement(p).Owners); owners(c.IDs[3]) && owners(c.IDs[4]) {
				t.Errorf("the scan has passed partition %d", p)
			}
		}
	})
}
