package server

import (
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/coordinator/listing"
	"starling/gossip/state"
	"starling/internal/rpc"
	"starling/internal/sleep"
	"starling/internal/words"
	"starling/ring"
	"starling/store"
	"starling/store/object"
)

func (n *Node) storeOptions() (store.Options, error) {
	cfg := n.cfg
	durability, err := store.ParseDurability(cfg.Durability)

	return store.Options{
		Dir:                cfg.DataDir,
		FS:                 n.machine.FS,
		Durability:         durability,
		SyncEvery:          cfg.DurabilityInterval,
		CacheBytes:         cfg.CacheBytes,
		FreeFloorBytes:     cfg.FreeFloorBytes,
		MaxConcurrentLoads: n.shareOfMemory(16, cfg.MaxObjectBytes(), 2),
		MaxSublevels:       n.shareOfMemory(4, cfg.MaxObjectBytes(), 12),
		Limits: object.Limits{
			Siblings: cfg.MaxSiblings,
			Bytes:    cfg.MaxObjectBytes(),
		},
		HintsMaxBytes:       cfg.HintsMaxBytes,
		HintsMaxTargetBytes: cfg.HintsMaxTargetBytes,
		IndexHashes:         len(cfg.BackupTargets) > 0,
		MetersUndeclared:    cfg.UndeclaredMaxBytes > 0,
		JournalMaxBytes:     cfg.ChangesMaxBytes,
		Now:                 n.verifiedTime,
		Logger:              n.log,
		Metrics:             n.registry,
		OnDamage:            func() { sleep.Wake(n.damage) },
		HasReplicas:         hasReplicas,
	}, err
}

// explainStoreError adds advice for the operator to an error from converting or opening the store.
func (n *Node) explainStoreError(err error) error {
	cfg := n.cfg
	if errors.Is(err, syscall.EIO) {
		return fmt.Errorf(
			"cannot start, because the disk of the data directory %s returns errors. The data may be intact: "+
				"check the disk and the kernel log, and start again. If the error lasts, copy the directory to "+
				"a healthy disk, using ddrescue for unreadable files, and start the node there. Cause: %w",
			cfg.DataDir, err)
	}
	if errors.Is(err, store.ErrCorrupt) {
		// The damaged records tracked which dots and boot numbers other members have seen. They
		// cannot be repaired, so this directory must never rejoin the cluster.
		err = fmt.Errorf(
			"cannot start, because the data directory %s is damaged. If other members have replicas of its data, "+
				"replace this node: "+
				"start it with an empty --data-dir, --join with the address of another member, and --replace %s. "+
				"If it has the only replica, accept the loss of its data with \"mv %s %s\", start it again, "+
				"with --replace if there are other members, and restore a backup. Cause: %w",
			cfg.DataDir, cfg.Name, words.ShellQuote(cfg.DataDir),
			words.ShellQuote(filepath.Clean(cfg.DataDir)+".damaged"), err)
	}

	return err
}

// hasReplicas reports whether the saved cluster map lists other members that hold replicas of the
// data.
func hasReplicas(record func(name string) []byte) bool {
	m, err := state.Decode(record(mapRecord))
	return err == nil && m.HasReplicas()
}

// shareOfMemory returns the number of items of the given size, in bytes, that fit in the fraction
// 1/parts of the memory limit. The result is at least floor, or 0 if there is no memory limit.
func (n *Node) shareOfMemory(parts, size, floor int) int {
	if n.cfg.MemoryLimit == 0 {
		return 0
	}
	return max(floor, int(n.cfg.MemoryLimit/int64(parts)/int64(size)))
}

// newAdmission returns the admission controller for a node that accepts the given number of
// connections in each protocol.
func (n *Node) newAdmission(connections int) *admit.Controller {
	cfg := n.cfg
	o := admit.Options{
		Requests:  cfg.MaxInflight,
		Queued:    2 * connections,
		Waits:     waiterLimit(connections),
		Feeds:     n.feedLimit(),
		Bytes:     max(cfg.MaxInflightBytes, cfg.MaxValueBytes),
		LowMemory: n.machine.LowMemory,
		IsCPUBusy: n.machine.IsCPUBusy,
	}

	if cfg.MemoryLimit > 0 {
		// A request waits at most a quarter of its timeout for memory. The rest is several times
		// the target latency, so an admitted request is likely to finish in time.
		o.MaxWait = min(time.Second, cfg.DefaultTimeout/4)
		o.TargetLatency = o.MaxWait / 2
		o.MinWindowBytes = int64(cfg.MaxObjectBytes() / 2)
	}
	return admit.New(o)
}

// batchReadBytes returns the maximum number of bytes that one batch may read, so that its response
// fits within max_inflight_bytes.
func (n *Node) batchReadBytes() int64 {
	if n.cfg.MemoryLimit == 0 {
		return coordinator.MaxBatchReadBytes
	}
	return min(coordinator.MaxBatchReadBytes, n.cfg.MaxInflightBytes/4)
}

// maxQueueBytes is the upper limit on the send queue for one peer.
const maxQueueBytes = 16 << 20

func (n *Node) rpcOptions() rpc.Options {
	return rpc.Options{
		Node:                   n.id,
		Resolve:                n.rpcAddress,
		ZoneOf:                 n.zoneOf,
		Dial:                   n.machine.Dial,
		BusyLivenessTimeout:    n.machine.PeerSilence,
		Logger:                 n.log,
		Metrics:                n.registry,
		Congestion:             n.congestion,
		OnMisdirected:          n.onMisdirectedCall,
		Ready:                  n.participating.Load,
		Certs:                  n.certs,
		Admit:                  n.admitPeer,
		OnAuthFailure:          n.onPeerAuthFailure,
		MaxServerInFlightBytes: int(n.cfg.PeerBytes),
		QueueBytes:             int(min(n.cfg.PeerBytes/2, maxQueueBytes)),
	}
}

// rpcAddress returns a member's RPC address.
func (n *Node) rpcAddress(id ring.NodeID) (string, bool) {
	m, ok := n.knownMap().Member(id)
	return m.RPC, ok
}

// zoneOf returns a member's zone, or "" if the member has none or is unknown.
func (n *Node) zoneOf(id ring.NodeID) string {
	m, _ := n.knownMap().Member(id)
	return m.Zone
}

// peerName returns the name that identifies a member in metrics and logs.
func (n *Node) peerName(id ring.NodeID) string {
	if g := n.gossip.Load(); g != nil {
		if m, ok := g.Map().Member(id); ok {
			return m.Name
		}
	}
	return id.String()
}

// wallTime returns the machine's wall clock time plus test_clock_offset. Timestamps and expiry use
// n.clock instead.
func (n *Node) wallTime() time.Time { return n.machine.Now().Add(n.cfg.TestClockOffset) }

// verifiedTime returns [clock.Clock.VerifiedNow]. The store, which is opened before the clock
// exists, may call it at any time.
func (n *Node) verifiedTime() time.Time {
	if !n.hasClock.Load() {
		return time.Unix(0, 0)
	}
	return n.clock.VerifiedNow()
}

// openList opens a reader over this node's keys in a bucket that start with prefix.
func (n *Node) openList(bucket, prefix string) (listing.Reader, error) {
	l, err := n.store.List(bucket, prefix)
	if err != nil {
		return nil, err // avoid returning a non-nil interface that holds a nil pointer
	}
	return l, nil
}
