package diagnosis

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"starling/client/admin"
	"starling/gossip/state"
	"starling/ring"
	"starling/server/health/traffic"
)

var update = flag.Bool("update", false, "rewrite the golden file")

// world is five trackers that exchange reports as observers do. Nodes are numbered from 1.
type world struct {
	t     *testing.T
	now   time.Time
	m     state.Map
	nodes [6]*machine
	// probes overrides the result of probes from the first node to the second.
	probes   map[[2]int]Probe
	noGossip int
	links    []admin.Link
	// gossiping is a node that the failure detector considers alive although it is down.
	gossiping int
}

type machine struct {
	Sample
	tracker *Tracker
	away    LinkState
	ahead   time.Duration
	health  admin.Health
}

func id(i int) ring.NodeID { return ring.NodeID{byte(i)} }
func name(i int) string    { return fmt.Sprint("n", i) }

func newWorld(t *testing.T) *world {
	w := &world{t: t, now: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC), probes: map[[2]int]Probe{}}
	w.m.Settings = state.Settings{
		Cluster:     [16]byte{1},
		Partitions:  16,
		Replicas:    3,
		HashVersion: state.HashVersion,
		Secret:      [32]byte{1},
	}

	for i := 1; i <= 5; i++ {
		w.m = w.m.With(state.Member{
			ID:     id(i),
			Name:   name(i),
			RPC:    name(i) + ":4701",
			HTTP:   name(i) + ":4700",
			Gossip: name(i) + ":4702",
			Weight: 100,
			State:  state.Active,
		})
		w.start(i, 1)
	}

	view := w.view()
	for i := range w.m.Members {
		w.m.Members[i].InSync = state.Bits{}.With(view.PendingFor(id(i + 1))...)
	}

	w.pass(3*time.Second, nil)
	return w
}

func (w *world) view() *ring.View {
	v, err := w.m.View()
	if err != nil {
		w.t.Fatal(err)
	}
	return v
}

func (w *world) start(i int, boot uint64) {
	w.nodes[i] = &machine{
		tracker: NewTracker(id(i), w.now),
		Sample: Sample{
			Boot:            boot,
			Version:         "v1",
			Settings:        "durability=sync\nmax_connections=8192\n",
			DiskUsed:        10 << 30,
			DiskFree:        50 << 30,
			DiskTotal:       64 << 30,
			DiskNeeded:      320 << 20,
			DiskFloor:       256 << 20,
			Descriptors:     8300,
			Connections:     8192,
			DescriptorLimit: 65536,
			ConnectionLimit: 8192,
			HintLimitBytes:  1 << 30,
			TransferLimit:   64 << 20,
		},
	}
}

func (w *world) edit(i int, change func(*state.Member)) {
	m, _ := w.m.Member(id(i))
	change(&m)
	w.m = w.m.With(m)
}

// pass advances the time in rounds, and calls before ahead of each round.
func (w *world) pass(d time.Duration, before func(*world, *machine)) {
	interval := max(3*time.Second, d/20)
	for range d / interval {
		w.now = w.now.Add(interval)
		for _, n := range w.nodes[1:] {
			n.Uptime += interval
			n.Total.Traffic[traffic.Reads] += 300
			n.Total.Traffic[traffic.Bucket(time.Millisecond)] += 300
		}

		if before != nil {
			before(w, w.nodes[3])
		}

		view := w.view()
		for i := 1; i <= 5; i++ {
			if w.nodes[i].away == Reachable {
				w.round(i, view)
			}
		}
	}
}

func (w *world) hear(i, from int) {
	w.nodes[i].tracker.RecordReport(w.now, name(from), new(w.nodes[from].tracker.Report(w.now, w.nodes[from].Sample)))
}

func (w *world) probe(i, to int) bool {
	p := w.probes[[2]int{i, to}]
	p.State = max(p.State, w.nodes[to].away)
	if p.State == Reachable {
		p.ClockOffset = new(w.nodes[to].ahead - w.nodes[i].ahead)
		w.nodes[i].tracker.RecordPing(id(to), i != w.noGossip && to != w.noGossip)
		w.nodes[to].tracker.RecordRequest(w.now, id(i), w.nodes[i].Boot)
		defer w.hear(i, to)
	}

	w.nodes[i].tracker.RecordProbe(id(to), p)
	return p.State == Reachable
}

func (w *world) round(i int, view *ring.View) {
	n := w.nodes[i]
	n.tracker.Begin()
	others := slices.DeleteFunc([]int{1, 2, 3, 4, 5}, func(k int) bool {
		return k == i || w.m.Members[k-1].State == state.Removed
	})

	for _, to := range others {
		w.probe(i, to)
	}

	for _, witness := range others {
		for _, disputed := range n.tracker.Disputes()[id(witness)] {
			if w.m.Members[disputed[0]-1].State != state.Removed && w.probe(witness, int(disputed[0])) {
				w.hear(i, int(disputed[0]))
			}
			w.hear(i, witness)
		}
	}

	w.hear(i, i)
	if elder, ok := n.tracker.OldestPeer(); ok {
		n.tracker.Inherit(w.now, w.nodes[elder[0]].tracker.Past(w.now))
	}

	n.health = n.tracker.Evaluate(w.now, w.now.Add(n.ahead), name(i), Cluster{
		Map:       w.m,
		View:      view,
		SiteLinks: w.links,
		Alive:     func(m ring.NodeID) bool { return m == id(w.gossiping) },
	})
}

// link sets both directions between n3 and others.
func (w *world) link(p Probe, others ...int) {
	for _, i := range others {
		w.probes[[2]int{3, i}], w.probes[[2]int{i, 3}] = p, p
	}
}

func brief(h admin.Health) string {
	var list []string
	for _, f := range h.Findings {
		list = append(list, strings.TrimSpace(f.Name+" "+f.Subject))
	}
	return strings.Join(list, "; ")
}

const soon = 15 * time.Second

// Each situation lasts for a while, and usually affects n3. Every running node must then report
// exactly the listed findings.
var situations = []struct {
	what  string
	lasts time.Duration
	want  string
	each  func(w *world, n *machine)
}{
	{"all is well", 3 * time.Hour, "", nil},
	{"dead", soon, "NodeDown n3", func(w *world, n *machine) { n.away, w.nodes[1].Hints = Refused, 12 }},
	{"dead for hours", 3 * time.Hour, "NodeDown n3; PurgeBlocked", func(w *world, n *machine) {
		n.away = Unresponsive
		w.nodes[1].Hints = 1
		w.nodes[1].ComparisonOverdue = n.Uptime
		w.nodes[2].PurgeBlocked = true
	}},
	{"a key cannot be settled", soon, "EditsUnsettled n3", func(_ *world, n *machine) {
		n.UnsettledNotes, n.UnsettledBucket = 1024, "carts"
	}},
	{"expired data fills a key", soon, "ExpiredDataLarge n3", func(_ *world, n *machine) { n.ExpiredPercent = 60 }},
	{"a few records are overdue", soon, "", func(_ *world, n *machine) {
		n.RecordBytes, n.RecordLimitBytes = 1<<30, 4<<30
	}},
	{"many records are overdue", soon, "RecordSpaceLow n3", func(_ *world, n *machine) {
		n.RecordBytes, n.RecordLimitBytes = 3<<30, 4<<30
	}},
	{"records are dropped", soon, "RecordSpaceLow n3", func(_ *world, n *machine) {
		n.RecordBytes, n.RecordLimitBytes = 5<<30, 4<<30
	}},
	{"a quota is 79 % used", soon, "", func(_ *world, n *machine) {
		n.Quotas = FullestQuotas([]Quota{{Bucket: "carts", Bytes: 79, MaxBytes: 100}})
	}},
	{"a quota is 80 % used", soon, "QuotaSpaceLow bucket carts", func(w *world, _ *machine) {
		for _, n := range w.nodes[1:] {
			n.Quotas = FullestQuotas([]Quota{{Bucket: "carts", Bytes: 8 << 30, MaxBytes: 10 << 30}})
		}
	}},
	{"a confidential bucket is over its quota", soon, "QuotaSpaceLow a bucket", func(_ *world, n *machine) {
		n.Quotas = FullestQuotas([]Quota{{Bytes: 9 << 20, MaxBytes: 10 << 20}, {Bytes: 3 << 30, MaxBytes: 2 << 30}})
	}},
	{"undeclared buckets are full", soon, "QuotaSpaceLow the undeclared buckets", func(_ *world, n *machine) {
		n.Quotas = FullestQuotas([]Quota{{IsUndeclared: true, Bytes: 1 << 30, MaxBytes: 1 << 30}})
	}},
	{"a bucket is full of tombstones", soon, "QuotaSpaceLow bucket carts", func(_ *world, n *machine) {
		n.Quotas = FullestQuotas([]Quota{{Bucket: "carts", Bytes: 1 << 30, MaxBytes: 1 << 30, IsBookkeeping: true}})
	}},
	{"an index does not fit", soon, "IndexBuildPaused the index by_tag of bucket posts", func(_ *world, n *machine) {
		n.PausedIndex = &PausedIndex{Bucket: "posts", Name: "by_tag"}
	}},
	{"stopped, which one node heard", soon, "NodeStopped n3", stopped},
	{"stopped and forgotten", 6 * time.Minute, "NodeStopped n3", stopped},
	{"starting", soon, "NodeNotReady n3", func(_ *world, n *machine) { n.away = Starting }},
	{"restored", soon, "DataDirectoryOutdated n3", func(w *world, n *machine) {
		n.away = Refused
		w.nodes[2].tracker.RecordExit(id(3), 1, Outdated)
	}},
	{"lost its disk", soon, "DataDirectoryLost n3", func(_ *world, n *machine) { n.away = WrongNode }},
	{"lost its disk and joined anew", soon, "DataDirectoryLost n3", func(w *world, n *machine) {
		n.away = WrongNode
		w.edit(5, func(m *state.Member) { m.RPC = "n3:4701" })
	}},
	{"another node took its address, and it gossips", soon, "PeerUnreachable n3", func(w *world, n *machine) {
		n.away = WrongNode
		w.gossiping = 3
	}},
	{
		"another node took its address, and one member receives its requests",
		soon,
		"PeerUnreachable n3",
		func(w *world, n *machine) {
			n.away = WrongNode
			w.nodes[5].tracker.RecordRequest(w.now, id(3), n.Boot)
		},
	},
	{"refuses connections, and gossips", soon, "NodeDown n3", func(w *world, n *machine) {
		n.away = Refused
		w.gossiping = 3
	}},
	{"crashing", soon, "NodeRestarting n3", func(w *world, n *machine) {
		w.start(3, n.Boot+1)
		w.nodes[3].Crashed = true
	}},
	{"restarted often", soon, "", func(w *world, n *machine) { w.start(3, n.Boot+1) }},
	{
		"two dead",
		soon,
		"PartitionsWithoutQuorum; NodeDown n3; NodeDown n4; BackupImpossible",
		func(w *world, n *machine) {
			n.away, w.nodes[4].away = Refused, Refused
			w.nodes[1].Total.Traffic[traffic.Failed] += 100
		},
	},
	{"bootstrapped from a minority", soon, "KeysInDoubt", func(w *world, _ *machine) {
		w.edit(3, func(m *state.Member) { m.Losses = state.Losses{InDoubt: state.FullBits(4), InDoubtAt: 1} })
	}},
	{"all others silent", soon, "NodeIsolated n1; BackupImpossible", func(w *world, _ *machine) {
		for _, n := range w.nodes[2:] {
			n.away = Unresponsive
		}
	}},
	{"slow network", soon, "NodeSlow n3", func(w *world, _ *machine) {
		w.link(Probe{RTT: 300 * time.Millisecond}, 1, 2, 4, 5)
	}},
	{"freezing, and so slow", soon, "ProcessPauses n3", func(w *world, n *machine) {
		n.Total.Pauses = n.Total.Pauses + 3
		n.Total.PauseTime = n.Total.PauseTime + 2600*time.Millisecond
		n.Total.DiskHangs = 1
		w.link(Probe{RTT: 400 * time.Millisecond}, 1, 2, 4, 5)
	}},
	{"freezing and full, and frozen just now", soon, "DiskFull n3; ProcessPauses n3", func(_ *world, n *machine) {
		n.DiskFull = true
		n.DiskFree = 0
		n.Total.Pauses = 2
		n.Total.PauseTime = 6 * time.Second
		if n.Uptime > 12*time.Second {
			n.away = Unresponsive
		}
	}},
	{"advertises a wrong address", soon, "PeerUnreachable n3", func(w *world, _ *machine) {
		for _, i := range []int{1, 2, 4, 5} {
			w.probes[[2]int{i, 3}] = Probe{State: Refused}
		}
	}},
	{"lost a configured address", soon, "AddressLost n3", func(w *world, n *machine) {
		n.LostAddresses = "advertise_http=10.0.0.3:4700"
	}},
	{"stopped often with a full disk", soon, "", func(w *world, n *machine) {
		for _, other := range w.nodes[1:] {
			other.tracker.RecordExit(id(3), n.Boot, Stopped)
		}
		w.start(3, n.Boot+1)
		w.nodes[3].Crashed = true
	}},
	{
		"a joiner and an owner dead",
		soon,
		"NodeDown n3; NodeDown n4; DataMoving",
		func(w *world, n *machine) {
			joining(w, n)
			for _, i := range []int{1, 2, 4, 5} {
				w.edit(i, func(m *state.Member) { m.InSync = m.InSync.With(w.view().PendingFor(id(3))...) })
			}
			n.away, w.nodes[4].away = Refused, Refused
		},
	},
	{
		"two clocks",
		soon,
		"PartitionsWithoutQuorum; NodeDown n2; NodeDown n4; NodeDown n5; ClockSkew n1,n3; BackupImpossible",
		func(w *world, n *machine) {
			n.ahead, w.nodes[2].away, w.nodes[4].away, w.nodes[5].away = time.Minute, Refused, Refused, Refused
		},
	},
	{"paused once", soon, "", func(_ *world, n *machine) { n.Total.Pauses, n.Total.PauseTime = 1, 10*time.Second }},
	{"cut from one, and full", soon, "DiskFull n3; PeerUnreachable n1,n3", func(w *world, n *machine) {
		n.DiskFull, n.DiskFree = true, 200<<20
		w.link(Probe{State: Unresponsive}, 1)
	}},
	{"cut one way", soon, "PeerUnreachable n1,n3", func(w *world, _ *machine) {
		w.probes[[2]int{3, 1}] = Probe{State: Refused}
	}},
	{"cut from two", soon, "PeerUnreachable n3", func(w *world, _ *machine) {
		w.link(Probe{State: Unresponsive}, 1, 5)
	}},
	{"cut one way, without UDP", time.Minute, "PeerUnreachable n3", func(w *world, _ *machine) {
		w.noGossip = 3
		for _, i := range []int{1, 2, 4} {
			w.probes[[2]int{i, 3}] = Probe{State: Unresponsive}
		}
		w.probes[[2]int{3, 5}] = Probe{State: Unresponsive}
	}},
	{"no UDP", time.Minute, "GossipBlocked n3", func(w *world, _ *machine) { w.noGossip = 3 }},
	{"clock", soon, "ClockSkew n3", func(_ *world, n *machine) { n.ahead = -5 * time.Minute }},
	{"clock a little off", soon, "", func(_ *world, n *machine) { n.ahead = maxSkew }},
	{"full while requests fail", soon, "RequestErrors; DiskFull n3", func(_ *world, n *machine) {
		n.DiskFull, n.DiskFree = true, 0
		n.Total.Traffic[traffic.Failed] += 300
	}},
	{"no backup key while requests fail", soon, "RequestErrors; BackupKeyMissing n3", func(_ *world, n *machine) {
		n.LacksBackupKey = true
		n.Total.Traffic[traffic.Failed] += 300
	}},
	{"few errors", soon, "", func(_ *world, n *machine) { n.Total.Traffic[traffic.Failed] += 10 }},
	{"full and dead", soon, "WritesRefused; NodeDown n4; DiskFull n3", func(w *world, n *machine) {
		n.DiskFull = true
		n.DiskFree = 0
		w.nodes[4].away = Refused
	}},
	{"13 MiB above the floor", soon, "DiskSpaceLow n3", func(_ *world, n *machine) {
		n.DiskUsed = 1 << 20
		n.DiskFree = n.DiskFloor + 13<<20
	}},
	{"disk of unknown size", soon, "", func(_ *world, n *machine) { n.DiskFree, n.DiskTotal = -1, -1 }},
	{"disk hangs", soon, "DiskSlow n3", func(_ *world, n *machine) { n.Total.DiskHangs++ }},
	{"disk slow", time.Minute, "DiskSlow n3", func(_ *world, n *machine) {
		n.Total.Syncs += 100
		n.Total.SlowSyncs += 40
	}},
	{"stalls", time.Minute, "WriteStalls n3", func(_ *world, n *machine) { n.Total.Stalled += time.Second }},
	{"damaged", soon, "CorruptionDetected n3", func(_ *world, n *machine) { n.Total.Corruptions, n.Damaged = 1, 2 }},
	{"dead disk", soon, "CorruptionDetected n3", func(_ *world, n *machine) {
		n.Total.Corruptions = 1
		n.DiskError = "open /data/000007.sst: input/output error"
	}},
	{"damage not inspected", soon, "CorruptionDetected n3", func(_ *world, n *machine) {
		n.Total.Corruptions, n.Unrepaired = 1, true
	}},
	{"full above the floor", soon, "DiskFull n3", func(_ *world, n *machine) {
		n.DiskFull, n.DiskFree = true, 300<<20
	}},
	{"over quota", soon, "DiskFull n3", func(_ *world, n *machine) { n.DiskFull = true }},
	{"data on tmpfs", time.Minute, "UnsafeSettings", func(_ *world, n *machine) { n.InMemory = true }},
	{"healing", soon, "CorruptionDetected n3", func(w *world, n *machine) {
		n.Total.Corruptions = 1
		w.edit(3, loseLog)
	}},
	{"most logs lost", soon, "WritesLost; CorruptionDetected n3; CorruptionDetected n4", func(w *world, _ *machine) {
		w.edit(3, loseLog)
		w.edit(4, loseLog)
	}},
	{"lost keys", soon, "KeysLost n3; CorruptionDetected n3", func(_ *world, n *machine) {
		n.Total.Corruptions = 1
		n.LostKeys = 2
		n.UnknownKeyPartitions = 1
		n.LostKeyNames = ` "carts/ada" "carts/bob"`
	}},
	{"data set aside", soon, "KeysLost n3; CorruptionDetected n3", func(_ *world, n *machine) {
		n.Total.Corruptions = 1
		n.SetAsidePartitions = 2
	}},
	{"healed", 10 * time.Minute, "CorruptionDetected n3", func(_ *world, n *machine) { n.Total.Corruptions = 1 }},
	{"healed long ago", 2 * time.Hour, "", func(_ *world, n *machine) { n.Total.Corruptions = 1 }},
	{"scrub overdue", time.Hour, "ScrubOverdue n3", func(_ *world, n *machine) {
		n.ScrubAge = 9 * 24 * time.Hour
		n.ScrubOverdue = 48 * time.Hour
	}},
	{"scrub fails", time.Hour, "ScrubOverdue n3", func(_ *world, n *machine) {
		n.ScrubOverdue = 48 * time.Hour
		n.ScrubError = "permission denied"
	}},
	{"scrub catches up", 5 * time.Minute, "", func(_ *world, n *machine) { n.ScrubOverdue = 48 * time.Hour }},
	{"descriptors", soon, "FileDescriptorsLow n3", func(_ *world, n *machine) { n.Descriptors = 60000 }},
	{
		"certificate about to expire",
		soon,
		"CertificateExpiring n3",
		expiring(Expiry{Remaining: 20 * oneDay, Lifetime: 365 * oneDay}),
	},
	{"short-lived certificate", soon, "", expiring(Expiry{Remaining: 8 * time.Hour, Lifetime: oneDay})},
	{
		"CA expires first",
		soon,
		"CertificateExpiring n3",
		expiring(Expiry{Remaining: 7 * oneDay, Lifetime: 7 * oneDay}, Expiry{
			CA:        "CN=root",
			Remaining: 2 * oneDay,
			Lifetime:  2 * oneDay,
		}),
	},
	{
		"public certificate expired",
		soon,
		"CertificateExpiring n3",
		expiring(Expiry{Kind: PublicCertificate, Lifetime: 90 * oneDay}),
	},
	{
		"token of a weekly job",
		soon,
		"CredentialExpiring shop",
		expiring(Expiry{
			Kind:      Token,
			User:      "shop",
			ID:        "3f9c",
			Remaining: 5 * oneDay,
			Lifetime:  30 * oneDay,
			Idle:      6 * oneDay,
		}),
	},
	{
		"token used for one task",
		soon,
		"CredentialExpiring alice",
		expiring(Expiry{
			Kind:      Token,
			User:      "alice",
			ID:        "3f9c",
			Remaining: time.Hour,
			Lifetime:  oneDay,
			Idle:      23 * time.Hour,
		}),
	},
	{"client certificate renewed in time", soon, "CredentialExpiring shop", expiring(
		Expiry{
			Kind:      ClientCertificate,
			User:      "shop",
			ID:        "old",
			Remaining: 5 * oneDay,
			Lifetime:  30 * oneDay,
			Idle:      5 * oneDay,
		},
		Expiry{Kind: ClientCertificate, User: "shop", ID: "new", Remaining: 25 * oneDay, Lifetime: 30 * oneDay})},
	{"one of two clients not renewed", soon, "CredentialExpiring shop", expiring(
		Expiry{
			Kind:      ClientCertificate,
			User:      "shop",
			ID:        "old",
			Remaining: 5 * oneDay,
			Lifetime:  30 * oneDay,
			Idle:      time.Minute,
		},
		Expiry{Kind: ClientCertificate, User: "shop", ID: "new", Remaining: 25 * oneDay, Lifetime: 30 * oneDay})},
	{"certificate of another machine", soon, "CertificateMismatch n3", func(_ *world, n *machine) {
		n.UncertifiedHost = "10.0.0.4"
	}},
	{"bad certificate files", soon, "CertificateUnusable n3", func(_ *world, n *machine) {
		n.CertificateError = "tls.key is not the key of tls.crt"
	}},
	{"revoked", soon, "CertificateRefused n3", func(_ *world, n *machine) { n.away = Untrusted }},
	{"lacks the new CA", soon, "CertificateRefused n3", func(_ *world, n *machine) { n.away = Rejecting }},
	{"audit log", soon, "AuditFailing n3", func(_ *world, n *machine) { n.AuditError = "no space left on device" }},
	{"backups not shared", soon, "BackupFailing n3", func(_ *world, n *machine) {
		n.BackupError = "/mnt/backups is not shared with n1"
	}},
	{"no backup key", soon, "BackupKeyMissing n3", func(_ *world, n *machine) {
		n.LacksBackupKey, n.BackupError = true, "node n3 takes no backups"
	}},
	{"unusable backup target", soon, "BackupImpossible", func(_ *world, n *machine) {
		n.BackupObstacle = "node n3 cannot use the backup target: open /mnt/backups: no such file or directory"
	}},
	{"old backup", soon, "BackupOverdue", func(_ *world, n *machine) {
		n.BackupAge = 13 * time.Hour
		n.BackupMaxAge = 12 * time.Hour
	}},
	{
		"pending revocation", soon, "RevocationPending n2",
		func(_ *world, n *machine) { n.LackRevocations = []string{"n2"} },
	},
	{"stale revocations", soon, "AccessStale n3", func(_ *world, n *machine) { n.AccessAge = time.Minute }},
	{"refused Redis commands", soon, "RedisCommandsRefused", func(_ *world, n *machine) {
		n.Refusals = []Refusal{
			{"MULTI", "Use --multi batch.", 3, time.Minute},
			{"MULTI", "Map the keys.", 4, time.Hour},
			{"EVAL", "Map the keys.", 1, time.Hour},
		}
	}},
	{"insecure", soon, "Insecure", func(_ *world, n *machine) { n.Settings += "insecure=true\n" }},
	{"panic", soon, "HandlerPanic n3", func(_ *world, n *machine) { n.Total.Traffic[traffic.Panics] = 1 }},
	{"overload", soon, "RequestsRefused n3", func(_ *world, n *machine) { n.Total.Traffic[traffic.Rejected] += 10 }},
	{"saturation", time.Minute, "RequestsQueued n3", func(_ *world, n *machine) { n.Total.QueuedMicros += 100e6 }},
	{"a short queue", time.Minute, "", func(_ *world, n *machine) { n.Total.QueuedMicros += 1e6 }},
	{"slow requests", time.Minute, "RequestsSlow", func(_ *world, n *machine) {
		n.Total.Traffic[traffic.Bucket(time.Second)] += 60
	}},
	{"one hiccup", soon, "", func(_ *world, n *machine) { n.Total.Traffic[traffic.Bucket(time.Second)] = 1000 }},
	{"siblings", time.Minute, "SiblingsMany", func(_ *world, n *machine) {
		n.Total.Traffic[traffic.ManySiblingReads] += 60
	}},
	{"many hints", soon, "HintSpaceLow n3", func(_ *world, n *machine) { n.HintBytes = 800 << 20 }},
	{"too many hints", soon, "HintsDropped n3", func(_ *world, n *machine) {
		n.HintBytes = 1 << 30
		n.DroppedHints = 12
	}},
	{"hints stay", 6 * time.Minute, "HintsNotDelivered n3", func(_ *world, n *machine) { n.Hints = 7 }},
	{"hints go", 6 * time.Minute, "", func(_ *world, n *machine) { n.Hints = 7; n.Total.HintsDelivered++ }},
	{"maps differ", 2 * time.Minute, "RingDisagreement", func(_ *world, n *machine) { n.Layout = 7 }},
	{"maps change", 2 * time.Minute, "", func(_ *world, n *machine) { n.Layout++ }},
	{"no proof", time.Hour, "ConvergenceStale", func(_ *world, n *machine) { n.ComparisonOverdue = 2 * time.Hour }},
	{"a long join", 3 * time.Hour, "DataMoving", func(w *world, n *machine) { joining(w, n); n.Total.Transferred++ }},
	{"a join without space", time.Hour, "TransferLacksSpace n3; DataMoving", func(w *world, n *machine) {
		joining(w, n)
		n.LacksTransferSpace = true
	}},
	{"a stalled join", time.Hour, "TransferStalled n3; DataMoving", joining},
	{"a paused join", time.Hour, "DataMoving; TransfersThrottled", func(w *world, n *machine) {
		joining(w, n)
		n.TransferLimit = 0
		n.TransferLimitRemaining = time.Hour
	}},
	{"few descriptors at all nodes", soon, "ConnectionsLimited", func(w *world, _ *machine) {
		for _, n := range w.nodes[1:] {
			n.Settings = "max_connections=90000\n"
		}
	}},
	{
		"advice",
		soon,
		"UnsafeSettings; VersionsDiffer; SettingsDiffer; ConnectionsLimited",
		func(_ *world, n *machine) {
			n.Version = "v2"
			n.Settings = "durability=none\nmax_connections=90000\n"
		},
	},
	{"a site blocks the purge", 3 * time.Hour, "PurgeBlocked", func(_ *world, n *machine) {
		n.PurgeBlocked, n.PurgeSites = true, []string{"north", "west"}
	}},
	{"a link follows", soon, "", linkIn(admin.LinkFollowing, 2, 40)},
	{"a link lags", soon, "LinkLagging 5e1f/west", linkIn(admin.LinkFollowing, 200, 90_000)},
	{"a link lags briefly", 5 * time.Second, "", linkIn(admin.LinkFollowing, 64, 0)},
	{"a site is away", soon, "LinkDown 5e1f/west", linkIn(admin.LinkDisconnected, 200, 0)},
	{"a link is rejected", soon, "LinkDown 5e1f/west", linkIn(admin.LinkRejected, 200, 0)},
	{"a link is blocked", soon, "LinkDown 5e1f/west", linkIn(admin.LinkBlocked, 200, 7)},
	{"a link is blocked briefly", 5 * time.Second, "", linkIn(admin.LinkBlocked, 5, 7)},
	{"a link is blocked at an isolated node", soon, "NodeIsolated n1; BackupImpossible", func(w *world, n *machine) {
		linkIn(admin.LinkBlocked, 200, 7)(w, n)
		for _, other := range w.nodes[2:] {
			other.away = Unresponsive
		}
	}},
	{"a link is paused", soon, "LinkPaused 5e1f/west", linkIn(admin.LinkPaused, 30, 0)},
	{"a link stays paused", 2 * time.Hour, "LinkPaused 5e1f/west", linkIn(admin.LinkPeerPaused, 7200, 0)},
	{"a link copies", 2 * time.Hour, "LinkCopying 5e1f/west", linkIn(admin.LinkCopying, 0, 0)},
	{"a link has no other site", soon, "LinkAlone 5e1f", linkIn(admin.LinkAlone, 0, 0)},
	{"an invitation is open", soon, "LinkWaiting 5e1f", linkIn(admin.LinkWaiting, 0, 0)},
	{"an invitation has expired", soon, "LinkNeedsRenewal 5e1f", func(w *world, n *machine) {
		linkIn(admin.LinkWaiting, 0, 0)(w, n)
		w.links[0].InvitationExpired = true
	}},
	{"a link was added without credentials", soon, "LinkNeedsRenewal 5e1f/west", func(w *world, n *machine) {
		linkIn(admin.LinkFollowing, 0, 0)(w, n)
		w.links[0].NeedsRenewal = true
	}},
	{"one site has a TTL", soon, "LinkPropertiesDiffer 5e1f/west", func(w *world, n *machine) {
		linkIn(admin.LinkFollowing, 0, 0)(w, n)
		w.links[0].DifferingProperties = []admin.LinkProperty{
			{Name: "ttl", Site: "west", Value: "5s", PeerValue: "unset"},
		}
	}},
	{"a leave waits for a dead member", soon, "NodeDown n3; DataMoving", func(w *world, n *machine) {
		w.edit(2, func(m *state.Member) { m.State = state.Leaving })
		for _, i := range []int{1, 3, 4, 5} {
			w.edit(i, func(m *state.Member) { m.InSync = m.InSync.With(w.view().PendingFor(m.ID)...) })
		}
		w.edit(2, func(m *state.Member) { m.InSync = nil })
		n.away = Refused
	}},
	{"three zones", soon, "", func(w *world, _ *machine) { w.placeIn("a", "b", "c", "c", "a") }},
	{"two zones", soon, "ZoneLayoutUnsafe", func(w *world, _ *machine) { w.placeIn("a", "b", "a", "b", "a") }},
	{"one node has a zone", soon, "ZoneLayoutUnsafe", func(w *world, _ *machine) { w.placeIn("a") }},
	{"a zone is down", soon, "ZoneDown zone c", loseZone},
	{"half a zone is down", soon, "NodeDown n3", func(w *world, n *machine) {
		loseZone(w, n)
		w.nodes[4].away = Reachable
	}},
	{"a zone is stopped", soon, "NodeStopped zone c", func(w *world, n *machine) {
		loseZone(w, n)
		n.away, w.nodes[4].away = Stopped, Stopped
	}},
	{"a zone fails during a join", soon, "HandoverStuck; ZoneDown zone c; DataMoving", func(w *world, n *machine) {
		loseZone(w, n)
		joining(w, n)
		w.edit(4, func(m *state.Member) { m.InSync = state.FullBits(16) })

		pending := w.view().PendingFor(id(3))
		w.edit(3, func(m *state.Member) {
			m.InSync, m.Bootstrapping = state.Bits{}.With(pending[0]), state.Bits{}.With(pending[1])
		})
	}},
	{"a former owner is down", soon, "NodeDown n3; DataMoving", func(w *world, n *machine) {
		w.edit(3, func(m *state.Member) { m.InSync = state.FullBits(16) })
		n.away = Refused
	}},
	{
		"a join lacks owners",
		soon,
		"PartitionsWithoutQuorum; NodeDown n4; DataMoving; BackupImpossible",
		func(w *world, n *machine) {
			joining(w, n)
			w.nodes[4].away = Refused
		},
	},
	{"few nodes", soon, "FewCopies", func(w *world, _ *machine) {
		w.m.Settings.Replicas = 7
		for i := 1; i <= 5; i++ {
			w.edit(i, func(m *state.Member) { m.InSync = m.InSync.With(w.view().PendingFor(m.ID)...) })
		}
	}},
}

func linkIn(state admin.LinkState, lagSeconds float64, lagKeys int64) func(*world, *machine) {
	return func(w *world, _ *machine) {
		w.links = []admin.Link{{
			ID:           "5e1f",
			Bucket:       "confidential",
			Error:        "confidential",
			State:        state,
			LagSeconds:   lagSeconds,
			LagKeys:      lagKeys,
			ComparedKeys: 500,
		}}

		if state != admin.LinkWaiting && state != admin.LinkAlone {
			w.links[0].Site = "west"
		}
	}
}

func stopped(w *world, n *machine) {
	n.away = Refused
	w.nodes[5].tracker.RecordExit(id(3), n.Boot, Stopped)
}

// placeIn assigns zones to the first nodes, and completes the resulting transfers.
func (w *world) placeIn(zones ...string) {
	for i, zone := range zones {
		w.edit(i+1, func(m *state.Member) { m.Zone = zone })
	}

	for i := 1; i <= 5; i++ {
		w.edit(i, func(m *state.Member) { m.InSync = nil })
		w.edit(i, func(m *state.Member) { m.InSync = m.InSync.With(w.view().PendingFor(m.ID)...) })
	}
}

func loseZone(w *world, n *machine) {
	w.placeIn("a", "b", "c", "c", "a")
	n.away, w.nodes[4].away = Refused, Unresponsive
}

func joining(w *world, _ *machine) {
	w.edit(3, func(m *state.Member) { m.State, m.InSync = state.Joining, nil })
}

// The golden file has every text that an operator can be shown.
func TestGoldenFindings(t *testing.T) {
	var text strings.Builder
	for _, s := range situations {
		w := newWorld(t)
		w.pass(s.lasts, s.each)
		for _, n := range w.nodes[1:] {
			if got := brief(n.health); n.away == Reachable && got != s.want {
				t.Errorf("%s: %s finds %q, want %q", s.what, n.health.Node, got, s.want)
			}
		}

		h := w.nodes[1].health
		fmt.Fprintf(&text, "== %s: healthy %v\n", s.what, h.Healthy)
		for _, f := range h.Findings {
			fmt.Fprintf(&text, "%s %s: %s\n  %s\n", f.Severity, f.Name, f.Summary, f.Impact)
			for _, step := range f.Steps {
				fmt.Fprintf(&text, "  - %s\n", strings.TrimSpace(step.Text+" "+step.Command))
				if strings.Contains(step.Command, "replace") &&
					(w.nodes[3].away == Reachable || w.gossiping == 3) && f.Subject == "n3" {
					t.Errorf("%s: n3 is running, but the advice is %q", s.what, step.Command)
				}
			}

			if f.Impact == "" || len(f.Steps) == 0 ||
				h.Findings[0].Severity == admin.Critical && strings.Contains(f.Impact, "go on") {
				t.Errorf(`%s: the finding %+v lacks an impact or steps, or says "go on" in a critical state`, s.what, f)
			}
		}
	}

	for _, k := range Kinds {
		if !strings.Contains(text.String(), " "+k.Name+": ") {
			t.Errorf("no situation leads to %s", k.Name)
		}
	}

	const golden = "testdata/findings.txt"
	if *update {
		if err := os.WriteFile(golden, []byte(text.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(golden); err != nil || string(want) != text.String() {
		t.Errorf("the texts differ from %s (%v): run with -update, and read the diff", golden, err)
	}
}

// Every node is restarted while n3 is down, and n1 comes back with a wrong clock.
func TestHistorySurvivesRollingRestart(t *testing.T) {
	w := newWorld(t)
	w.nodes[3].tracker.RecordAction(w.now, "Somebody did it.")
	w.pass(time.Minute, nil)
	w.nodes[3].away = Refused
	died := w.now.Add(3 * time.Second)

	for _, i := range []int{5, 4, 2, 1} {
		w.pass(time.Minute, nil)
		w.start(i, 2)
	}

	n := w.nodes[1]
	n.ahead = time.Hour
	w.pass(time.Minute, nil)
	if f := n.health.Findings[0]; f.Name != "NodeDown" || !f.Since.Equal(died.Add(n.ahead)) {
		t.Errorf("%s since %v, want NodeDown since %v", f.Name, f.Since, died.Add(n.ahead))
	}

	events := fmt.Sprint(n.tracker.Events(w.now, w.now))
	for text, want := range map[string]int{
		"n3 is down":      1,
		"Somebody did it": 1,
		"n3 started":      1,
		"n4 started":      2,
		"n1 started":      2,
		"clock of n1":     1,
	} {
		if got := strings.Count(events, text); got != want {
			t.Errorf("%q is there %d times, want %d: %s", text, got, want, events)
		}
	}

	h := n.tracker.History(w.now, w.now)
	before := int(died.Add(-30*time.Second).Sub(h.Start.Time) / step)
	all, dead := h.Cluster, h.Nodes["n3"]
	if *all.Reads[before] != 500 || *dead.Reads[before] != 100 ||
		*all.Reads[steps-1] != 400 || dead.Reads[steps-1] != nil {
		t.Errorf("reads before %v, at n3 %v; now %v", *all.Reads[before], *dead.Reads[before], *all.Reads[steps-1])
	}

	if p50 := *h.Cluster.P50MS[before]; p50 < 0.7 || p50 > 1.4 || h.Cluster.Reads[0] != nil {
		t.Errorf("the median is %v ms, want about 1; before the start %v", p50, h.Cluster.Reads[0])
	}
}

func TestExitNoticeAppliesToOneBoot(t *testing.T) {
	w := newWorld(t)
	w.pass(soon, stopped)
	w.nodes[5].tracker.RecordRequest(w.now, id(3), 2) // The node crashes right afterwards.
	w.pass(3*time.Second, nil)
	if brief(w.nodes[1].health) != "NodeDown n3" {
		t.Error(brief(w.nodes[1].health))
	}
}

func TestOverloadFindingsHaveTheHeaviestBucket(t *testing.T) {
	w := newWorld(t)
	w.pass(time.Minute, func(w *world, n *machine) {
		n.HeaviestBucket, n.HeaviestLoad = "carts", 3
		n.Total.Traffic[traffic.Rejected] += 10
		n.Total.Traffic[traffic.Bucket(time.Second)] += 60

		for _, other := range w.nodes[1:3] {
			other.HeaviestBucket, other.HeaviestLoad = "orders", 2
		}
		w.nodes[2].Total.QueuedMicros += 100e6
	})

	var got []string
	for _, f := range w.nodes[1].health.Findings {
		got = append(got, f.Name, f.Bucket)
	}
	if want := "RequestsRefused carts RequestsSlow orders RequestsQueued orders"; strings.Join(got, " ") != want {
		t.Errorf("got %v, want %s", got, want)
	}

	if events := fmt.Sprint(w.nodes[1].tracker.Events(w.now, w.now)); strings.Contains(events, "carts") {
		t.Errorf("the events reveal a bucket: %s", events)
	}
}

func TestMemoryIsBounded(t *testing.T) {
	w := newWorld(t)
	w.nodes[3].away = Refused
	tracker := w.nodes[1].tracker
	w.pass(time.Minute, func(w *world, _ *machine) {
		for range 2 * MaxActions {
			tracker.RecordAction(w.now, "Somebody did it.")
		}
	})

	events := fmt.Sprint(tracker.Events(w.now, w.now))
	if strings.Count(events, "Somebody") != eventsPerKind || !strings.Contains(events, "n3 is down") {
		t.Errorf("the events: %s", events)
	}

	w.edit(3, func(m *state.Member) { m.State, m.InSync = state.Removed, nil })
	w.pass(61*time.Minute, nil)
	if tracker.peers[id(3)] != nil || tracker.history.series["n3"] != nil ||
		len(tracker.samples) > 2 || len(tracker.actions) > MaxActions {
		t.Errorf("%d peers, %d series, %d samples, %d actions",
			len(tracker.peers), len(tracker.history.series), len(tracker.samples), len(tracker.actions))
	}
}

// loseLog changes a member's record as the loss of its log does.
func loseLog(m *state.Member) {
	if m.InSync != nil {
		m.InSync, m.Losses = nil, state.Losses{Behind: m.InSync, BehindAt: 1}
	}
}

const oneDay = 24 * time.Hour

// expiring returns a fault that gives a node the given expiries.
func expiring(all ...Expiry) func(*world, *machine) {
	return func(_ *world, n *machine) { n.Expiries = MostUrgent(slices.Clone(all)) }
}
