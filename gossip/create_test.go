package gossip

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/gossip/state"
	"starling/internal/skiptest"
	"starling/internal/sleep"
	"starling/internal/waittest"
	"starling/ring"
)

// freshNetwork is a network of machines whose nodes are started with one command line and empty
// directories.
type freshNetwork struct {
	t        *testing.T
	rng      *rand.Rand
	list     []string
	mu       sync.Mutex
	machines map[string]*machine
	founded  int
	numIDs   uint64
	// names maps host names to addresses, and aliases maps a further address of a machine to its
	// first.
	names   map[string][]string
	aliases map[string]string
}

// machine is a directory and the node that runs on it, guarded by the freshNetwork's mutex.
type machine struct {
	id        ring.NodeID
	disk      state.Map
	up        bool
	committed bool
	stop      context.CancelFunc
	done      chan struct{}
}

var errNotNew = errors.New("not new")

func newFreshNetwork(t *testing.T, seed uint64, n int) *freshNetwork {
	w := &freshNetwork{t: t, rng: rand.New(rand.NewPCG(seed, 1)), machines: map[string]*machine{}}
	for i := range n {
		addr := fmt.Sprintf("10.0.0.%d:4701", i+1)
		w.list = append(w.list, addr)
		w.machines[addr] = &machine{id: w.newID()}
	}
	return w
}

// nameMachines gives each machine a second address, and a name that resolves to both.
func (w *freshNetwork) nameMachines() {
	w.names = map[string][]string{}
	w.aliases = map[string]string{}
	for i, addr := range w.list {
		second := fmt.Sprint("10.0.1.", i+1)
		w.names[fmt.Sprint("n", i+1)] = []string{strings.TrimSuffix(addr, ":4701"), second}
		w.aliases[second+":4701"] = addr
	}
}

func (w *freshNetwork) joinList() []string {
	if w.names == nil {
		return w.list
	}
	return slices.Sorted(maps.Keys(w.names))
}

func (w *freshNetwork) lookup(_ context.Context, host string) ([]string, error) {
	return w.names[host], nil
}

// newID returns an ID that no other node has had, as Join requires. The first bytes are random, so
// that any node can have the lowest ID.
func (w *freshNetwork) newID() ring.NodeID {
	id := ring.NodeID{0: byte(w.rng.IntN(256)), 1: byte(w.rng.IntN(256))}
	w.numIDs++
	binary.BigEndian.PutUint64(id[8:], w.numIDs)
	return id
}

func (w *freshNetwork) delay(most time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Duration(w.rng.Int64N(int64(most)))
}

// Exchange delays both the request and the reply, sometimes by up to a second.
func (w *freshNetwork) Exchange(ctx context.Context, _ ring.NodeID, addr string, _ state.Map) (state.Map, error) {
	there := 30 * time.Millisecond
	if w.delay(4) == 0 {
		there = time.Second
	}
	if sleep.For(ctx, w.delay(there)) != nil {
		return state.Map{}, ctx.Err()
	}

	m, err := w.answer(addr)
	if sleep.For(ctx, w.delay(30*time.Millisecond)) != nil {
		return state.Map{}, ctx.Err()
	}
	return m, err
}

func (w *freshNetwork) answer(addr string) (state.Map, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	switch m := w.machines[cmp.Or(w.aliases[addr], addr)]; {
	case m == nil || !m.up:
		return state.Map{}, errUnreachable
	case !m.disk.Settings.IsZero():
		return m.disk, nil
	case m.committed:
		return state.Map{}, errNotNew
	default:
		return NewcomerMap(state.Member{ID: m.id, Weight: 100}), nil
	}
}

// start boots a machine's node, which looks for its cluster if it has none.
func (w *freshNetwork) start(addr string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	m := w.machines[addr]
	m.up, m.committed = true, false
	var ctx context.Context
	ctx, m.stop = context.WithCancel(w.t.Context())
	m.done = make(chan struct{})
	if !m.disk.Settings.IsZero() {
		close(m.done)
		return
	}

	id := m.id
	go func() {
		defer close(m.done)
		commit := func(yes bool) {
			w.mu.Lock()
			defer w.mu.Unlock()
			m.committed = yes
		}

		got, err := Join(ctx, JoinOptions{
			Addrs:  w.joinList(),
			Lookup: w.lookup,
			Fetch:  w,
			ID:     id,
			Name:   id.String(),
			RPC:    addr,
			CreateCluster: func(ctx context.Context, alone func(context.Context) error) (state.Map, error) {
				commit(true)
				if err := alone(ctx); err != nil {
					commit(false)
					return state.Map{}, err
				}

				w.mu.Lock()
				defer w.mu.Unlock()

				w.founded++
				s := testSettings()
				s.Cluster[1] = byte(w.founded)
				return state.NewCluster(s, state.Member{ID: id, Name: id.String(), Weight: 100, Boot: 1})
			},
		})
		if err != nil {
			if ctx.Err() == nil {
				w.t.Errorf("node %s at %s failed to join: %v", id, addr, err)
			}
			return
		}

		commit(true)
		time.Sleep(w.delay(20 * time.Millisecond)) // the time to save the map

		w.mu.Lock()
		defer w.mu.Unlock()

		if ctx.Err() == nil {
			m.disk = got
		}
	}()
}

// crash stops a machine's node, losing its unsaved state.
func (w *freshNetwork) crash(addr string) {
	m := w.machines[addr]
	w.mu.Lock()
	m.up = false
	m.stop()
	w.mu.Unlock()
	<-m.done
}

// wipe empties the directory of a stopped machine.
func (w *freshNetwork) wipe(addr string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := w.machines[addr]
	m.id = w.newID()
	m.disk = state.Map{}
}

func (w *freshNetwork) clusters() (ids [][16]byte, without int) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, m := range w.machines {
		switch id := m.disk.Settings.Cluster; {
		case m.disk.Settings.IsZero():
			without++
		case !slices.Contains(ids, id):
			ids = append(ids, id)
		}
	}

	return ids, without
}

// TestSharedJoinListFormsOneCluster starts nodes at random moments, and restarts some of them
// halfway, with or without their disks. In half of the runs, the list has names with two addresses
// each.
func TestSharedJoinListFormsOneCluster(t *testing.T) {
	skiptest.Slow(t)

	for seed := range uint64(800) {
		synctest.Test(t, func(t *testing.T) {
			w := newFreshNetwork(t, seed, 1+int(seed%5))
			if seed%2 == 0 && len(w.list) > 1 {
				w.nameMachines()
			}

			var starts sync.WaitGroup
			for _, addr := range w.list {
				starts.Go(func() {
					time.Sleep(w.delay(3 * time.Second))
					w.start(addr)
					for w.delay(3) == 0 {
						time.Sleep(w.delay(500 * time.Millisecond))
						w.crash(addr)
						if w.delay(2) == 0 {
							w.wipe(addr)
						}
						// A process never starts while a reply from its predecessor is still in
						// flight.
						time.Sleep(30*time.Millisecond + w.delay(200*time.Millisecond))
						w.start(addr)
					}
				})
			}

			starts.Wait()
			waittest.Eventually(t, fmt.Sprintf("seed %d: all have a cluster", seed), func() bool {
				_, without := w.clusters()
				return without == 0
			})

			if ids, _ := w.clusters(); len(ids) != 1 {
				t.Errorf("seed %d: %d clusters", seed, len(ids))
			}
		})
	}
}

// No cluster is created while any join address might belong to a member.
func TestNoClusterIsCreatedIfMemberMayExist(t *testing.T) {
	for what, change := range map[string]func(*freshNetwork){
		"one node is down":             func(w *freshNetwork) { delete(w.machines, w.list[2]) },
		"no node is on its own list":   func(w *freshNetwork) { w.list = []string{"10.0.0.8:4701", "10.0.0.9:4701"} },
		"one has a cluster, and waits": func(w *freshNetwork) { w.machines[w.list[2]].committed = true },
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newFreshNetwork(t, 1, 3)
			all := slices.Clone(w.list)
			w.machines["10.0.0.8:4701"] = &machine{id: ring.NodeID{0xfe}, up: true}
			w.machines["10.0.0.9:4701"] = &machine{id: ring.NodeID{0xff}, up: true}
			change(w)

			var started []string
			for _, addr := range all {
				if m := w.machines[addr]; m != nil && !m.committed {
					started = append(started, addr)
				} else if m != nil {
					m.up = true
				}
			}

			for _, addr := range started {
				w.start(addr)
			}

			time.Sleep(time.Hour)
			for _, addr := range started {
				w.crash(addr)
			}

			if w.founded > 0 {
				t.Errorf("%s: %d clusters were created", what, w.founded)
			}
		})
	}
}

// A node contacts every address of a host name, and never creates a cluster based on such a name.
func TestJoinHostNameWithMultipleAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFreshNetwork(t, 1, 3)
		for _, addr := range w.list {
			w.machines[addr].up = true
		}

		o := JoinOptions{
			Addrs: []string{"starling:4701"},
			Fetch: w,
			ID:    w.machines[w.list[0]].id,
			Name:  "n",
			RPC:   w.list[0],
			CreateCluster: func(context.Context, func(context.Context) error) (state.Map, error) {
				t.Error("founds a cluster")
				return state.Map{}, errNotNew
			},
		}

		behind := []string{"10.0.0.1"} // The other nodes are not in DNS yet.
		o.Lookup = func(context.Context, string) ([]string, error) {
			w.mu.Lock()
			defer w.mu.Unlock()
			return append(slices.Clone(behind), "fd00::1"), nil
		}

		time.AfterFunc(time.Minute, func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			behind = []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}
		})

		time.AfterFunc(2*time.Minute, func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.machines[w.list[2]].disk = state.Map{Settings: testSettings()}
		})

		m, err := Join(t.Context(), o)
		if err != nil || m.Settings != testSettings() {
			t.Fatalf("got %+v, %v", m, err)
		}
	})
}

// TestCreationRules runs one round of Join at the node 10.0.0.1, which has the lowest ID unless the
// list includes 10.0.0.9. Nothing responds at 10.0.2.x.
func TestCreationRules(t *testing.T) {
	names := map[string][]string{
		"n1":         {"10.0.0.1", "10.0.1.1"},
		"n2":         {"10.0.0.2", "10.0.1.2"},
		"all":        {"10.0.0.1", "10.0.0.2"},
		"others":     {"10.0.0.2", "10.0.0.3"},
		"firewalled": {"10.0.2.2", "10.0.0.2"},
		"half-down":  {"10.0.0.2", "10.0.2.3"},
	}

	for list, want := range map[string]string{
		"n1 n2":          "",
		"n1 firewalled":  "",
		"n1 half-down":   "start the missing nodes, or correct the join list (half-down at 10.0.2.3:4701: ",
		"n1 unknown":     "unknown: the name has 0 addresses",
		"all":            "all leads to several nodes (at 10.0.0.1:4701 and 10.0.0.2:4701)",
		"n1 others":      "others leads to several nodes",
		"n1 n2 all":      "all leads to several nodes",
		"n2 10.0.0.3":    "it is not among them",
		"n1":             "replace --join n1 with --bootstrap",
		"n1 n2 10.0.0.9": "the lowest ID, 10.0.0.9, creates the cluster",
		"n1 a b c d e":   "; and 2 more)",
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newFreshNetwork(t, 1, 3)
			w.nameMachines()
			w.names = names

			w.machines["10.0.0.9:4701"] = &machine{id: ring.NodeID{1}, up: true}
			for i, addr := range w.list {
				w.machines[addr] = &machine{id: ring.NodeID{byte(i + 2)}, up: true}
			}

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			var reason string
			_, err := Join(ctx, JoinOptions{
				Addrs:  strings.Fields(list),
				Lookup: w.lookup,
				Fetch:  w,
				ID:     ring.NodeID{2},
				RPC:    w.list[0],
				Identify: func(context.Context, string) (Identity, error) {
					return Identity{ring.NodeID{3}, []string{"10.0.0.2", "10.0.2.2"}}, nil
				},
				CreateCluster: func(ctx context.Context, check func(context.Context) error) (state.Map, error) {
					return state.Map{}, check(ctx)
				},
				OnWait: func(err error) { reason = err.Error(); cancel() },
			})
			if (err == nil) != (want == "") || !strings.Contains(reason, want) || strings.Contains(reason, "\n") {
				t.Errorf("%s: waits because %q, want %q", list, reason, want)
			}
		})
	}
}
