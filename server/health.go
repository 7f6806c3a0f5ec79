package server

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"starling/internal/certs"
	"starling/internal/sleep"
	"starling/ring"
	"starling/server/health/diagnosis"
	"starling/server/health/observer"
	"starling/server/health/top"
	"starling/store/bucket"
)

// perNodeSettings are the settings that may differ between nodes or that matter only when a cluster
// is created. All other settings should be equal on all nodes.
var perNodeSettings = []string{
	"name", "data_dir", "http", "rpc", "gossip", "redis", "advertise_http", "advertise_rpc", "advertise_gossip",
	"join", "bootstrap", "replace", "zone", "weight", "partitions", "replicas",
	"certs_dir", "public_certs_dir", "audit_log", "log_level", "log_format",
}

// assembleObserver creates the component that evaluates the cluster's health.
func (n *Node) assembleObserver() error {
	identity := n.store.Meta().Identity()
	base := diagnosis.Sample{
		Boot:           identity.Boot,
		Crashed:        identity.CrashBoot == identity.Boot,
		Version:        n.version,
		HintLimitBytes: n.cfg.HintsMaxBytes,
	}

	if commit := revision(); len(commit) >= 7 && !strings.Contains(n.version, commit[:7]) {
		base.Version += " " + commit[:7]
	}

	for _, s := range n.cfg.Settings() {
		if !slices.Contains(perNodeSettings, s.Name) {
			base.Settings += s.Name + "=" + s.Value + "\n"
		}
	}

	n.observer = observer.New(observer.Options{
		Self:          n.id,
		Name:          n.cfg.Name,
		Boot:          identity.Boot,
		Transport:     n.transport,
		Cluster:       n.observedCluster,
		Sample:        func() diagnosis.Sample { return n.sample(base) },
		LostAddresses: n.advertiser.currentLostAddresses,
		Settings:      base.Settings,
		Alive:         cluster{n}.Alive,
		OnRoundTrip:   n.coord.Health.RecordRoundTrip,
		Ping: func(ctx context.Context, id ring.NodeID) bool {
			_, err := n.gossip.Load().Ping(ctx, id)
			return err == nil
		},
		Now:    n.wallTime,
		Logger: n.log,
	})

	return n.registry.Register(n.observer)
}

// assembleTop creates the component that attributes requests to buckets, users and keys.
func (n *Node) assembleTop() error {
	n.top = top.New(top.Options{
		Peers:        n.transport,
		OtherMembers: n.otherMembers,
		IsDeclared:   func(name string) bool { return n.knownMap().Buckets.Find(name).Declared },
		SlowRequests: n.admission.SlowRequests,
	})

	return n.registry.Register(n.top)
}

// observedCluster returns this node's view of the cluster for health evaluation.
func (n *Node) observedCluster() diagnosis.Cluster {
	if reason := n.checkJoined(); reason != nil {
		return diagnosis.Cluster{WaitReason: reason.Error()}
	}

	m := n.gossip.Load().Map()
	view := n.local.View()
	if view == nil {
		return diagnosis.Cluster{WaitReason: "it is loading its cluster map"}
	}
	return diagnosis.Cluster{Map: m, View: view, Alive: cluster{n}.Alive, SiteLinks: n.links.Snapshot()}
}

// sample adds the current state of every component to s and returns the result. The caller sets the
// fields that never change. sample never blocks.
func (n *Node) sample(s diagnosis.Sample) diagnosis.Sample {
	s.Uptime = time.Since(n.started)
	if g := n.gossip.Load(); g != nil {
		s.Layout = g.LayoutHash()
	}

	s.LostAddresses = n.advertiser.currentLostAddresses()

	st := n.store.Stats()
	s.DiskUsed = st.UsedBytes
	s.DiskFree = st.FreeBytes
	s.DiskTotal = st.TotalBytes
	s.DiskFloor = n.cfg.FreeFloorBytes
	s.DiskFull = st.Full
	s.DiskNeeded = st.ResumeBytes
	s.InMemory = st.InMemory
	if st.DiskError != nil {
		s.DiskError = st.DiskError.Error()
	}

	s.Unrepaired = st.Unrepaired
	s.Damaged = min(st.Damaged, n.partitions())
	s.Hints = st.Hints

	s.HintBytes = st.HintBytes
	for _, t := range n.store.Hints().Totals() {
		limit := n.cfg.HintsMaxTargetBytes
		if float64(t.Bytes)*float64(s.HintLimitBytes) > float64(s.HintBytes)*float64(limit) {
			s.HintBytes, s.HintLimitBytes = t.Bytes, limit
		}
	}

	s.Total = diagnosis.Counters{
		Syncs:          st.Syncs,
		SlowSyncs:      st.SlowSyncs,
		DiskHangs:      st.Hangs,
		Stalled:        st.Stalled,
		Corruptions:    st.Corruptions,
		HintsDelivered: st.HintsDeleted,
	}

	n.sampleLostKeys(&s)
	n.sampleRetryState(&s)
	n.sampleQuotas(&s)
	n.samplePausedIndexes(&s)
	scrub := n.scrubber.Status()
	s.ScrubAge = scrub.Age
	s.ScrubOverdue = n.scrubber.Overdue()
	s.ScrubError = scrub.Error
	n.sampleSecurity(&s)
	n.sampleBackups(&s)
	s.Refusals = n.redis.Refusals()
	s.Total.Traffic = n.api.Traffic()
	s.Total.QueuedMicros = n.admission.QueuedMicros()
	s.HeaviestBucket, s.HeaviestLoad = n.top.HeaviestBucket()
	s.Total.Pauses, s.Total.PauseTime = n.coord.Pauses.Total()
	s.Connections, s.ConnectionLimit = n.api.Connections()
	s.Descriptors, s.DescriptorLimit = n.machine.Descriptors()

	progress := n.bootstrapper.Progress()
	s.Total.Transferred = uint64(progress.BytesDone) + uint64(progress.InSync)
	s.LacksTransferSpace = transferDisk{n}.Room() < 0
	var until time.Time
	s.TransferLimit, until = n.transferLimit.Current()
	if !until.IsZero() {
		s.TransferLimitRemaining = time.Until(until)
	}
	if n.cfg.AntientropyEnabled {
		oldest, _ := n.exchanger.OldestComparison()
		s.ComparisonOverdue = max(0, oldest-n.cfg.AntientropyInterval)
	}

	s.DroppedHints = n.exchanger.DroppedHints()
	s.PurgeBlocked = len(n.collector.Blockers()) > 0
	s.PurgeSites = n.collector.BlockingSites()
	s.PurgeSites = s.PurgeSites[:min(len(s.PurgeSites), diagnosis.MaxPurgeSites)]
	if repair := n.exchanger.RepairStatus(); !repair.Running {
		s.Repair = repair.ID
		s.RepairedKeys = repair.KeysShipped
	}
	return s
}

// A backlog describes the node's map or counter with the most unsettled notes.
type backlog struct {
	storedBucket string
	notes        int
}

// measureBacklog keeps n.backlog current until ctx is done. Measuring may read from the disk, which
// a sample must not wait for.
func (n *Node) measureBacklog(ctx context.Context) error {
	for sleep.For(ctx, time.Second) == nil {
		stored, notes := n.coord.Settler.Backlog()
		n.backlog.Store(&backlog{storedBucket: stored, notes: notes})
	}
	return nil
}

// sampleRetryState reports the size of the notes and records that detect retries. If security is
// on, it omits the name of the bucket, which a reader of health reports may not be allowed to see.
func (n *Node) sampleRetryState(s *diagnosis.Sample) {
	s.RecordBytes, s.RecordLimitBytes = n.trimmer.OverdueRecords()
	s.ExpiredPercent = int(min(100, 100*n.trimmer.LargestGarbage()/int64(n.cfg.MaxObjectBytes())))

	b := n.backlog.Load()
	if b == nil {
		return
	}

	s.UnsettledNotes = b.notes
	if n.cfg.Security == certs.Off {
		s.UnsettledBucket, _, _ = bucket.ParseStoredName(b.storedBucket)
	}
}

// sampleLostKeys reports the keys that no replica could restore. If security is on, it omits their
// names, because a user who may read health reports may not be allowed to see keys.
func (n *Node) sampleLostKeys(s *diagnosis.Sample) {
	lost := n.healer.LostKeys()
	s.LostKeys = len(lost.Keys)
	s.UnknownKeyPartitions = len(lost.UnknownKeyPartitions)
	s.SetAsidePartitions = len(lost.SetAsidePartitions)
	if n.cfg.Security != certs.Off {
		return
	}

	for _, ref := range lost.Keys {
		bucketName, _, _ := bucket.ParseStoredName(ref.Bucket)
		name := fmt.Sprintf(" %q", bucketName+"/"+ref.Key)
		if len(s.LostKeyNames)+len(name) > diagnosis.MaxLostKeyNamesBytes {
			break
		}
		s.LostKeyNames += name
	}
}
