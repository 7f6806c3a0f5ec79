package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"starling/antientropy"
	"starling/antientropy/gc"
	"starling/antientropy/heal"
	"starling/config"
	"starling/coordinator"
	"starling/coordinator/admit"
	"starling/coordinator/census"
	"starling/coordinator/feed"
	"starling/coordinator/hint"
	"starling/coordinator/listing"
	"starling/coordinator/quota"
	"starling/coordinator/watch"
	"starling/gossip"
	"starling/gossip/clock"
	"starling/gossip/state"
	"starling/internal/certs"
	"starling/internal/rpc"
	"starling/internal/throttle"
	"starling/internal/trace"
	"starling/internal/words"
	"starling/ring"
	"starling/server/auth"
	"starling/server/backup"
	"starling/server/health/diagnosis"
	"starling/server/health/observer"
	"starling/server/health/top"
	"starling/server/httpapi"
	"starling/server/httpapi/adminapi"
	"starling/server/httpapi/dynamodb"
	"starling/server/httpapi/gate"
	"starling/server/legacy"
	"starling/server/link"
	"starling/server/resp"
	"starling/store"
	"starling/store/replica"
)

// Options configures a [Node].
type Options struct {
	Config config.Config
	// Version is the release of this program.
	Version string
	// Logger receives the node's log. If it is nil, nothing is logged.
	Logger *slog.Logger
	// Machine overrides the network, disk and clock, for example in tests.
	Machine Machine
	// SettleAt and HistoryLimit override the fields of [coordinator.Options] in tests.
	SettleAt, HistoryLimit int
}

// Node is a member of a cluster. Create it with [New] and start it with [Node.Run].
type Node struct {
	cfg                    config.Config
	machine                Machine
	version                string
	settleAt, historyLimit int
	started                time.Time
	log                    *slog.Logger
	registry               *prometheus.Registry

	store          *store.Store
	id             ring.NodeID
	listeners      map[string]net.Listener // keyed by "http", "rpc" and optionally "redis"
	transport      *rpc.Transport
	maps           gossip.RPCExchanger // exchanges cluster maps
	clock          *clock.Clock
	hasClock       atomic.Bool // set once clock may be used; see verifiedTime
	local          *replica.Replica
	admission      *admit.Controller
	coord          *coordinator.Coordinator
	tracer         *trace.Tracer
	lister         *listing.Lister
	census         *census.Census
	quotas         *quota.Tracker
	watcher        *watch.Watcher
	feeds          *feed.Service
	links          *link.Service
	drainer        *hint.Drainer
	transferServer *antientropy.Server
	bootstrapper   *antientropy.Bootstrapper
	reclaimer      *antientropy.Reclaimer
	transferLimit  *antientropy.Limit        // rate limit for partition transfers
	lastShortage   atomic.Pointer[time.Time] // when the disk last had no room for transfers
	exchanger      *antientropy.Exchanger
	replicaServer  *antientropy.ReplicaServer
	collector      *gc.Collector
	purges         *gc.PurgeServer
	sweeper        *gc.Sweeper
	trimmer        *gc.Trimmer
	backlog        atomic.Pointer[backlog]
	expirer        *gc.Expirer
	scrubber       *heal.Scrubber
	forgetter      *gc.Forgetter
	healer         *heal.Healer
	damage         chan struct{} // signals that the store has found damage
	newBuckets     chan struct{} // signals that the registry of buckets has changed
	abandoned      chan struct{} // signals that prepared bucket changes need to be cleared
	preparing      chan struct{} // semaphore held during a two-phase bucket change
	backups        *backup.Service
	advertiser     *advertiser
	observer       *observer.Observer
	top            *top.Recorder
	api            *httpapi.Server
	redis          *resp.Server

	// certs is nil if security is off. certsErr holds the error from reloading the certificate
	// files, if any.
	certs    *certs.Source
	certsErr atomic.Pointer[error]
	guard    *auth.Guard
	audit    *auth.Audit
	keyring  gossip.Keyring

	mixedIDs mixedIDs
	// startMap holds the cluster map until gossip has started.
	startMap atomic.Pointer[state.Map]
	// gossip is set once the node has found its cluster.
	gossip atomic.Pointer[gossip.Gossip]
	// applyMu ensures that cluster maps take effect in order; see apply.
	applyMu sync.Mutex
	// memberRecords is the number of member records in the most recently applied map.
	memberRecords int
	// placed is closed when the node has its first view of the ring, and has enabled the requests
	// that it may serve under that view.
	placed        chan struct{}
	participating atomic.Bool // whether node-to-node requests are enabled; see updateHandlers
	draining      atomic.Bool
	redisClosed   chan struct{} // closed once the Redis port has closed its connections
	congestion    *throttle.Congestion
	// waitReason explains why the node has no cluster yet. committed is set once the node has a
	// cluster or is about to create one. created is when this process created the cluster, if it
	// did. clusterAbandoned is set once the node has stopped serving that cluster. See create.go.
	waitReason                  atomic.Pointer[error]
	committed, clusterAbandoned atomic.Bool
	created                     time.Time
	misdirected                 misdirectedCalls
	quietTime                   time.Duration
	// needsSecondMember is set while the node rejects clients because no other node has joined its
	// new cluster; see mustAwaitSecondMember. enterCluster sets it before storing n.gossip, so no
	// request can bypass the wait. Once cleared, it stays false.
	needsSecondMember atomic.Bool
	// replaces is the member that this node replaces when it joins, or zero.
	replaces ring.NodeID
	// startupCheck is set before the node serves requests.
	startupCheck peerCheck
	// actorsConfirmed is set once the store may reuse its actors; see confirmActors.
	actorsConfirmed atomic.Bool
}

// New opens the data directory and binds the HTTP and RPC ports. The caller must call [Node.Run],
// which releases them.
func New(o Options) (*Node, error) { return NewContext(context.Background(), o) }

// NewContext is like [New]. If the data directory is from an earlier release, its conversion can
// take minutes, and ends with ctx.
func NewContext(ctx context.Context, o Options) (*Node, error) {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))

	n := &Node{
		cfg:          o.Config,
		machine:      o.Machine.withDefaults(),
		version:      o.Version,
		settleAt:     o.SettleAt,
		historyLimit: o.HistoryLimit,
		started:      time.Now(),
		log:          o.Logger,
		listeners:    map[string]net.Listener{},
		quietTime:    quietTime,
		placed:       make(chan struct{}),
		redisClosed:  make(chan struct{}),
		damage:       make(chan struct{}, 1),
		newBuckets:   make(chan struct{}, 1),
		abandoned:    make(chan struct{}, 1),
		preparing:    make(chan struct{}, 1),
	}

	if err := n.open(ctx); err != nil {
		return nil, errors.Join(err, n.close())
	}
	return n, nil
}

// open creates all components that do not depend on a cluster.
func (n *Node) open(ctx context.Context) error {
	if err := n.loadCerts(); err != nil {
		return err
	}

	n.registry = newRegistry(n.version)

	storeOptions, err := n.storeOptions()
	if err != nil {
		return err
	}

	// The ports stay closed during a conversion, so that clients and peers turn to other nodes at
	// once.
	if err := legacy.ConvertDirectory(ctx, storeOptions); err != nil {
		return n.explainStoreError(err)
	}
	if err := n.listen(); err != nil {
		return err
	}

	if n.store, err = store.Open(storeOptions); err != nil {
		return n.explainStoreError(err)
	}
	if _, err := n.loadMap(); errors.Is(err, state.ErrNewerRelease) {
		return err // fail before any component reads data that this build does not support
	}

	identity := n.store.Meta().Identity()
	n.id = ring.NodeID(identity.ID)
	if identity.Created {
		n.log.Info("data directory created", "dir", n.cfg.DataDir, "id", n.id, "boot", identity.Boot)
	} else {
		n.log.Info("data directory opened",
			"dir", n.cfg.DataDir, "id", n.id, "boot", identity.Boot, "clean", identity.Clean)
	}

	if loss := n.store.LogLoss(); loss != "" {
		n.log.Error(
			"the write-ahead log is missing or damaged: this node keeps the readable data, "+
				"but does not vote until it has caught up with the other owners. "+
				"If it is the only owner, or most owners are affected, the keys stay unavailable until you run "+
				"\"starling cluster accept-loss\"",
			"loss", loss)
	}

	return n.assemble()
}

// listen binds the configured HTTP, RPC and Redis addresses.
func (n *Node) listen() error {
	for protocol, addr := range map[string]string{"http": n.cfg.HTTP, "rpc": n.cfg.RPC, "redis": n.cfg.Redis} {
		if addr == "" {
			continue
		}
		l, err := n.machine.Listen(addr)
		if err != nil {
			return fmt.Errorf("%w; set --%s to a free address on this machine", err, protocol)
		}
		n.listeners[protocol] = l
	}
	return nil
}

// assemble creates the components that serve requests.
func (n *Node) assemble() (err error) {
	n.congestion = throttle.NewCongestion(runtime.GOMAXPROCS(0))
	if n.transport, err = rpc.New(n.rpcOptions()); err != nil {
		return err
	}
	if err = n.assembleGuard(); err != nil {
		return err
	}

	n.maps = gossip.RPCExchanger{Transport: n.transport}
	n.clock = clock.New(clock.Options{Wall: n.wallTime, Peers: n.otherMembers, Caller: n.transport, Logger: n.log})
	n.hasClock.Store(true)
	n.local = replica.New(n.id, n.store)

	n.tracer, err = trace.New(trace.Options{
		Node:            n.cfg.Name,
		Version:         n.version,
		Peers:           n.transport,
		PeerName:        n.peerName,
		Endpoint:        n.cfg.TraceEndpoint,
		Ratio:           n.cfg.TraceRatio,
		Logger:          n.log,
		Metrics:         n.registry,
		RatioIsExplicit: n.cfg.IsSet("trace_ratio"),
		UseEnvironment:  n.cfg.HasOTelVariables,
	})
	if err != nil {
		return err
	}

	connections := n.clientConnections()
	n.admission = n.newAdmission(connections)
	if n.coord, err = coordinator.New(n.coordinatorOptions()); err != nil {
		return err
	}

	n.census = census.New(n.coord, n.store)
	n.lister, err = listing.New(listing.Options{
		Coordinator: n.coord,
		Store:       n.openList,
		MaxReaders:  n.shareOfMemory(8, listing.ScanRows*int(n.cfg.MaxValueBytes), 1),
	})
	if err != nil {
		return err
	}

	n.drainer, err = hint.New(hint.Options{
		Store:          n.store.Hints(),
		Deliverer:      n.coord,
		Mover:          n.coord,
		Pressure:       n.pressure,
		BytesPerSecond: n.cfg.HintsBytesPerSecond,
		Members:        n.coord.Health.OtherMembers,
		Logger:         n.log,
		Metrics:        n.registry,
		PeerName:       n.peerName,
	})
	if err != nil {
		return err
	}

	n.feeds = n.newFeeds()
	n.links = n.newLinks()

	n.scrubber, err = heal.NewScrubber(heal.ScrubberOptions{
		Store:      n.store.Repairer(),
		Meta:       n.store.Meta(),
		Interval:   n.cfg.ScrubInterval,
		Now:        n.clock.Now,
		AwaitClock: n.clock.Await,
		Pressure:   n.pressure,
		Logger:     n.log,
		Metrics:    n.registry,
	})
	if err != nil {
		return err
	}

	n.assembleMaintenance()
	err = errors.Join(
		n.assembleQuotas(),
		n.assembleTransfer(),
		n.assembleExchange(),
		n.assembleCollector(),
		n.assembleTop(),
		n.assembleObserver(),
	)
	if err != nil {
		return err
	}

	n.connectAdvertiser()
	n.backups = n.newBackups()
	return n.assembleFrontends(connections)
}

// coordinatorOptions connects the coordinator to the other components of the node.
func (n *Node) coordinatorOptions() coordinator.Options {
	return coordinator.Options{
		Replica:        n.local,
		Hints:          n.cfg.HintsEnabled,
		Peers:          n.transport,
		Membership:     members{n},
		Transfer:       n.transferProgress,
		LeaveBlocker:   n.leaveReason,
		ReadRepair:     n.cfg.ReadRepairEnabled,
		Now:            n.clock.Now,
		Clock:          n.clock,
		NextEpoch:      n.nextEpoch,
		NewInterpreter: n.newInterpreter,
		Require:        func(f state.Features) error { return n.gossip.Load().Require(f) },
		MaxObjectBytes: n.cfg.MaxObjectBytes(),
		CheckQuota:     func(stored string) error { return n.quotas.Check(stored) },
		Admission:      n.admission,
		BatchReadBytes: n.batchReadBytes(),
		IsVerified:     func(partition uint32) bool { return n.exchanger.Verified(partition) },
		MayLackLinkedWrites: func(stored string) bool {
			return n.links.MayLackWrites(stored)
		},
		HintDropped: func(target ring.NodeID, partition uint32) {
			n.exchanger.HintDropped(target, partition)
		},
		Tracer:       n.tracer,
		SettleAt:     n.settleAt,
		HistoryLimit: n.historyLimit,
		Logger:       n.log,
		Metrics:      n.registry,
		PeerName:     n.peerName,
	}
}

// assembleFrontends creates the HTTP and Redis servers, and registers the remaining metrics. The
// components that the servers call must already exist.
func (n *Node) assembleFrontends(connections int) (err error) {
	n.watcher, err = watch.New(watch.Options{
		Coordinator: n.coord,
		MaxKeys:     n.admission.Waits.Limit(),
		Metrics:     n.registry,
	})
	if err != nil {
		return err
	}

	n.api, err = httpapi.New(httpapi.Options{
		Watcher:      n.watcher,
		Feeds:        httpFeeds{n.feeds},
		KV:           n.coord,
		HasMixedIDs:  n.mixedIDs.isActive,
		RemembersID:  n.coord.RemembersID,
		Batches:      n.coord,
		Transactions: n.coord,
		Queries:      n.lister,
		DynamoDB: dynamodb.Options{
			Items: n.coord, Groups: n.coord, Indexes: n.lister, Catalog: &tableCatalog{n: n},
		},
		Draining:         n.draining.Load,
		MaxValueBytes:    int(n.cfg.MaxValueBytes),
		MaxObjectBytes:   n.cfg.MaxObjectBytes(),
		MaxConnections:   connections,
		BatchReadBytes:   n.batchReadBytes(),
		Congestion:       n.congestion,
		ShutdownGrace:    n.cfg.ShutdownGrace,
		DrainDelay:       n.cfg.DrainDelay,
		OtherPortsClosed: n.redisClosed,
		TTLStart:         n.clock.TTLStart,
		Metrics:          n.registry,
		Node: gate.Node{
			Lists:            n.lister,
			Cluster:          cluster{n},
			Top:              n.top,
			Self:             n.id,
			Name:             n.cfg.Name,
			Ready:            n.Ready,
			LacksWriteQuorum: n.coord.LacksWriteQuorum,
			Admission:        n.admission,
			DefaultTimeout:   n.cfg.DefaultTimeout,
			MaxTimeout:       n.cfg.MaxTimeout,
			Guard:            n.guard,
			CORSOrigins:      n.cfg.CORSOrigins,
			HostNames:        n.cfg.AllowedHostNames(),
			Now:              n.clock.Now,
			Tracer:           n.tracer,
			Logger:           n.log,
		},
		Admin: adminapi.Options{
			Census:         n.census,
			Quotas:         n.quotas,
			Indexes:        n.lister,
			Diagnostics:    n.coord,
			Hints:          n.drainer,
			Convergence:    allMembers{n},
			Scrubs:         allMembers{n},
			Eraser:         n.store,
			Topology:       membership{n},
			Buckets:        bucketChanges{n},
			Host:           host{n},
			Relay:          host{n},
			Observer:       n.observer,
			TransferLimit:  n.transferLimit,
			Profiles:       n.cfg.ProfilesEnabled,
			Version:        n.version,
			WaitAfterPause: n.coord.WaitAfterPause,
			Backups:        n.backups,
			Links:          n.links,
			Wall:           n.wallTime,
			Gatherer:       n.registry,
		},
	})
	err = errors.Join(err, n.assembleRedis(connections))

	return errors.Join(err, n.registry.Register(collector{n}), n.registry.Register(n.links))
}

// pressure returns how far background work must yield to clients, from 0 (not at all) to 1. It must
// not be called before Run.
func (n *Node) pressure() float64 { return n.congestion.Pressure(n.admission.SlotsUsed()) }

// ID returns the node ID, which is stored in the data directory.
func (n *Node) ID() ring.NodeID { return n.id }

// Boot returns how many times the data directory has been opened, including this time.
func (n *Node) Boot() uint64 { return n.store.Meta().Identity().Boot }

// Exchanger returns the node's anti-entropy exchanger. Benchmarks use it to pause anti-entropy.
func (n *Node) Exchanger() *antientropy.Exchanger { return n.exchanger }

// Metrics returns the metrics that the node serves at /metrics.
func (n *Node) Metrics() prometheus.Gatherer { return n.registry }

// HeapCacheBytes returns the size of the store's memtables and caches on the Go heap. See
// [store.Store.HeapCacheBytes].
func (n *Node) HeapCacheBytes() int64 { return n.store.HeapCacheBytes() }

// HTTPAddr returns the address of the HTTP listener.
func (n *Node) HTTPAddr() string { return n.listeners["http"].Addr().String() }

// RPCAddr returns the address of the RPC listener, which other nodes use to join.
func (n *Node) RPCAddr() string { return n.listeners["rpc"].Addr().String() }

// Ready returns nil if the node is an active member and is not stopping. Otherwise the error
// explains what it is waiting for. With readiness=rollout, a leaving node is ready, and a node that
// has not reached a peer yet is not.
func (n *Node) Ready() error {
	if n.draining.Load() {
		return errors.New("the node is stopping")
	}
	if err := n.checkJoined(); err != nil {
		return err
	}
	if !n.isPlaced() {
		return errors.New("the node has not loaded its cluster map yet")
	}
	if n.isRejected() {
		return errors.New("the other members reject this node's certificate")
	}

	rollout := n.cfg.Readiness == "rollout"
	if rollout && !n.participating.Load() {
		return errors.New("the node has not reached another member since it started")
	}

	self, _ := n.gossip.Load().Map().Member(n.id)
	switch self.State {
	case state.Active:
	case state.Leaving:
		if rollout {
			// Report ready, because quorums still depend on this node and an orchestrator may stop
			// an unready node at any time.
			return nil
		}
		return fmt.Errorf(leavingCluster+"waits for %s", cmp.Or(n.leaveBlocker(), "shutdown"))
	default:
		return fmt.Errorf("the node is %v: %s still to be bootstrapped",
			self.State, words.Count(n.Pending(), "partition"))
	}

	return nil
}

// Pending returns the number of partitions assigned to this node that it has not received yet.
func (n *Node) Pending() int {
	if v := n.local.View(); v != nil {
		return len(v.PendingFor(n.id))
	}
	return 0
}

// Moving returns the number of partitions in the whole ring that have a pending or an outgoing
// replica in this node's view. It returns 0 until the node has joined a cluster.
func (n *Node) Moving() (moving int) {
	if g, v := n.gossip.Load(), n.local.View(); g != nil && v != nil {
		_, moving = countPartitions(v, g.Alive)
	}
	return moving
}

// close releases the resources acquired by New. The store is closed last because all other
// components use it.
func (n *Node) close() error {
	var errs []error
	if n.transport != nil {
		n.transport.Close()
	}
	if n.links != nil {
		n.links.Close()
	}

	for _, l := range n.listeners {
		if err := l.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}

	errs = append(errs, n.audit.Close())
	if n.store != nil {
		errs = append(errs, n.store.Close())
	}
	return errors.Join(errs...)
}

// Run serves requests until ctx is done or a component fails. It returns after all components have
// stopped and the store is closed. The exception is a shutdown that a full disk blocks. Run then
// returns [store.ErrDiskFull] while components are still waiting, and the process must exit.
func (n *Node) Run(ctx context.Context) error {
	frontendCtx, stopFrontend := context.WithCancelCause(ctx)
	backendCtx, stopBackend := context.WithCancel(context.WithoutCancel(ctx))
	defer stopBackend()

	var parts sync.WaitGroup
	start := func(ctx context.Context, part func(context.Context) error) {
		parts.Go(func() {
			if err := part(ctx); err != nil {
				stopFrontend(err)
			}
		})
	}

	start(backendCtx, func(ctx context.Context) error { return n.transport.Serve(ctx, n.listeners["rpc"]) })
	start(backendCtx, n.coord.Run)
	start(backendCtx, n.watcher.Run)
	start(backendCtx, n.feeds.Run)
	start(backendCtx, n.tracer.Run)
	start(backendCtx, n.watchCerts)
	start(backendCtx, n.recordCertificates)

	observing, stopObserving := context.WithCancel(backendCtx)
	defer stopObserving()
	start(observing, n.observer.Run)

	// These channels are closed when gossip and the hint drainer have stopped.
	gossipDone, drained := make(chan struct{}), make(chan struct{})
	var departed error
	start(frontendCtx, func(serving context.Context) error {
		defer stopBackend() // background components run until the last client request has finished
		err := n.serveClients(serving)
		stopObserving()

		switch cause := context.Cause(serving); {
		case errors.Is(cause, errLeft):
			n.observer.AnnounceExit(backendCtx, cluster{n}.Map(), diagnosis.Stopped)
			departed = n.depart(ctx, drained, gossipDone)
		case errors.Is(cause, gossip.ErrStaleDataDir):
			n.observer.AnnounceExit(backendCtx, cluster{n}.Map(), diagnosis.Outdated)
			n.handOver(backendCtx, drained)
		case ctx.Err() != nil: // a requested shutdown, not a failure
			n.observer.AnnounceExit(backendCtx, cluster{n}.Map(), diagnosis.Stopped)
		}

		return err
	})

	stopped := context.AfterFunc(frontendCtx, func() {
		n.draining.Store(true)
		n.coord.Drain()
	})
	defer stopped()

	// The remaining components can start only after the node has joined a cluster. Joining uses the
	// frontend context, so that a shutdown interrupts it. Most components use the backend context,
	// so that they keep running until client requests have finished.
	g, err := n.enterCluster(frontendCtx)
	if err != nil {
		close(drained)
		stopFrontend(err)
	} else {
		start(backendCtx, closeWhenDone(gossipDone, g.Run))
		n.observer.Kick()
		start(backendCtx, n.clock.Run)
		start(backendCtx, n.followMap)
		start(backendCtx, n.advertiser.followAddress)
		start(backendCtx, n.guard.Run)

		start(backendCtx, n.afterFirstView(n.watchRecovery))
		start(backendCtx, n.afterFirstView(n.bootstrapper.Run))
		start(backendCtx, n.afterFirstView(n.healer.Run))
		start(frontendCtx, n.scrubber.Run)

		start(backendCtx, n.afterFirstView(n.reclaimer.Run))
		start(backendCtx, n.afterFirstView(n.sweeper.Run))
		start(backendCtx, n.expirer.Run)
		start(backendCtx, n.buildIndexes)
		start(backendCtx, n.afterFirstView(n.admitIndexes))
		start(backendCtx, n.afterFirstView(n.expireItems))
		start(backendCtx, n.afterFirstView(n.retireIndexes))
		start(backendCtx, n.countMeters)
		start(backendCtx, n.afterFirstView(n.quotas.Run))
		start(backendCtx, n.afterFirstView(n.forgetter.Run))
		start(backendCtx, bucketChanges{n}.withdrawAbandoned)
		start(backendCtx, n.afterFirstView(n.confirmActors))

		start(frontendCtx, n.afterFirstView(n.exchanger.Run))
		start(frontendCtx, n.afterFirstView(n.backups.Run))
		start(frontendCtx, n.afterFirstView(n.links.Run))
		start(frontendCtx, n.afterFirstView(n.trimmer.Run))
		start(frontendCtx, n.afterFirstView(n.measureBacklog))
		if n.cfg.AntientropyEnabled {
			start(frontendCtx, n.afterFirstView(n.collector.Run))
			start(frontendCtx, n.afterFirstView(func(ctx context.Context) error {
				return n.collector.RunHiddenScan(ctx, n.pressure)
			}))
		}

		start(frontendCtx, closeWhenDone(drained, n.afterFirstView(n.drainer.Run)))
		start(frontendCtx, func(ctx context.Context) error { return n.leave(ctx, stopFrontend) })
	}

	if !n.awaitParts(ctx, &parts) {
		stopFrontend(nil)
		return errors.Join(errStopBlocked, n.store.Close())
	}

	err = errors.Join(departed, n.close())
	if cause := context.Cause(frontendCtx); ctx.Err() == nil && cause != nil && !errors.Is(cause, errLeft) {
		err = errors.Join(cause, err)
	}

	stopFrontend(nil)
	return err
}

// fullDiskPatience is how long a stopping node with a full disk waits for its components after the
// time for client requests has ended.
const fullDiskPatience = 5 * time.Second

var errStopBlocked = fmt.Errorf(
	"%w: unacknowledged writes were still waiting for space; free some space, and start the node again",
	store.ErrDiskFull)

// awaitParts waits for the node's components, and reports whether they have all stopped. Once ctx
// is done, the wait is limited while the disk is full, because a write that waits for space cannot
// be canceled.
func (n *Node) awaitParts(ctx context.Context, parts *sync.WaitGroup) bool {
	stopped := make(chan struct{})
	go func() {
		parts.Wait()
		close(stopped)
	}()

	select {
	case <-stopped:
		return true
	case <-ctx.Done():
	}

	for wait := n.cfg.DrainDelay + n.cfg.ShutdownGrace + fullDiskPatience; ; wait = time.Second {
		select {
		case <-stopped:
			return true
		case <-time.After(wait):
		}

		if n.store.IsFull() {
			return false
		}
	}
}

// afterFirstView wraps run so that it starts only once the node has a view of the ring. A new node
// gets its first view after an existing member has admitted it.
func (n *Node) afterFirstView(run func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		select {
		case <-n.placed:
			return run(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}

// closeWhenDone wraps a component so that ended is closed when it returns.
func closeWhenDone(ended chan<- struct{}, part func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		defer close(ended)
		return part(ctx)
	}
}
