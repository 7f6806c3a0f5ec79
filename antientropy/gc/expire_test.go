package gc

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/internal/clustertest"
	"starling/ring"
	"starling/store"
	"starling/store/datatype/register"
	"starling/store/object"
	"starling/store/replica"
	"starling/store/version"
)

// TestExpiredValuesAreDropped checks that a value is dropped within half a minute after it has
// expired, never before, and not at all while the node does not know the time.
func TestExpiredValuesAreDropped(t *testing.T) {
	const ttl, hour = 30 * time.Minute, time.Hour
	for name, tt := range map[string]struct {
		now   func() time.Time
		drops time.Duration // when the value is dropped; 0 means never
	}{
		"the time is known":   {now: time.Now, drops: ttl},
		"the time is unknown": {now: func() time.Time { return time.Unix(0, 0) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, err := store.Open(store.Options{Dir: "data", FS: vfs.NewMem()})
				if err != nil {
					t.Fatal(err)
				}

				begun := time.Now()
				e := &Expirer{
					Replica:   replica.New(ring.NodeID{1}, s),
					SteadyNow: func(time.Duration) time.Time { return tt.now() },
					Pressure:  func() float64 { return 0 },
					Logger:    slog.New(slog.DiscardHandler),
				}

				put := func(key string, ttl time.Duration) object.Ref {
					ref := object.Ref{Bucket: "b", Key: key}
					sib := object.Sibling{Value: bytes.Repeat([]byte(key), 1000), ExpiresMS: begun.Add(ttl).UnixMilli()}
					put := func(object.Object, version.Dot) (version.Vector, object.Sibling, error) {
						return nil, sib, nil
					}
					if _, err := s.Update(ref, sib.Op, put); err != nil {
						t.Fatal(err)
					}
					return ref
				}

				has := func(ref object.Ref) bool {
					o, err := s.Get(ref)
					if err != nil || len(o.Siblings) != 1 {
						t.Fatal(o, err)
					}
					return len(o.Siblings[0].Value) > 0
				}

				short, long := put("short", ttl), put("long", 10*hour)
				ctx, stop := context.WithCancel(t.Context())
				ended := make(chan error)
				go func() { ended <- e.Run(ctx) }()

				drops := tt.drops
				if drops == 0 {
					drops = 3 * hour
				}

				time.Sleep(drops)
				synctest.Wait()
				if !has(short) {
					t.Error("the value was dropped too early")
				}

				time.Sleep(30 * time.Second)
				synctest.Wait()
				if has(short) != (tt.drops == 0) {
					t.Errorf("the value is present half a minute later: %v", has(short))
				}
				if !has(long) {
					t.Error("a live value was dropped")
				}

				stop()
				if err := <-ended; err != nil {
					t.Error(err)
				}
				if err := s.Close(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// One owner deletes an expired linearizable value through consensus, while a quorum is up. See
// "Expired values" in docs/design/deletes.md.
func TestExpiredRegistersAreReadByTheFirstLiveOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.New(t, clustertest.Options{Nodes: 3, Partitions: 64})
		ref := object.Ref{Bucket: "sessions", Key: "k"}
		owners := c.Nodes[0].Replica.View().Placement(0).Owners

		value := object.Sibling{Op: object.OpID{1}, Value: make([]byte, 1000), ExpiresMS: 2}
		proposal, err := register.NewProposal(object.Object{}, 256, 1)
		if err != nil {
			t.Fatal(err)
		}
		proposal.Apply(&register.Call{Change: register.Change{Value: value}})

		for _, n := range c.Nodes {
			if _, err := n.Store.Merge(ref, register.Accept(proposal).Request.Merge); err != nil {
				t.Fatal(err)
			}
		}

		for down, want := range [][]ring.NodeID{{owners[0]}, {owners[1]}, nil} {
			var readers []ring.NodeID
			for _, n := range c.Nodes {
				e := &Expirer{
					Replica: n.Replica,
					TidyRegister: func(context.Context, object.Ref) error {
						readers = append(readers, n.ID)
						return nil
					},
					Alive:     ring.In(owners[down:]),
					SteadyNow: func(time.Duration) time.Time { return time.Now() },
					Pressure:  func() float64 { return 0 },
					Logger:    slog.New(slog.DiscardHandler),
				}
				if !e.Alive(n.ID) {
					continue
				}
				if err := e.drop(t.Context()); err != nil {
					t.Fatal(err)
				}
			}

			if !slices.Equal(readers, want) {
				t.Errorf("with %d owners down, %v read the key, want %v", down, readers, want)
			}
		}
	})
}
