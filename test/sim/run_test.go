package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"starling/client/admin"
	"starling/internal/backoff"
	"starling/internal/invariant"
	"starling/internal/skiptest"
	"starling/lab/clients"
	"starling/lab/fault"
	"starling/lab/oracle"
	"starling/lab/scenario"
	"starling/tools/check/linear"
)

// make sim builds without the race detector, so one scenario is played here.
func TestScenarioOnStandardRuntime(t *testing.T) {
	skiptest.Slow(t)

	s, err := scenario.Parse(`
		nodes 3
		for 5s
		keys 1s
		settle 4
		client own strict a every 60ms
		client careful strict a every 60ms
		client session sloppy b every 60ms
		client edit strict maps every 120ms
		client trim strict maps every 120ms
		client count sloppy counters every 120ms
		client reset sloppy counters every 250ms
		batch careful strict d every 250ms
		pipelines 1
		shoppers 3
		registers 2
		transactions 2
		reader intermittent a from 1s
		delimiter /
		quota 3000
		lister a every 250ms
		documents 8 map
		writer strict every 150ms
		querier every 250ms
		index at 2s add
		declare at 490ms n2 write one at 500ms n1
		at 500ms for 2s split n1
		at 1s for 0s join
		at 3s for 500ms crash n2`)
	if err != nil {
		t.Fatal(err)
	}

	simulate(t, s, io.Discard, func(r *run) {
		r.runScenario(s)
		r.end()
		if result := r.Result(); len(result.Violations) > 0 || result.Counts["calls answered"] < 100 {
			t.Errorf("the scenario's result is %+v, want no violations and at least 100 answered calls", result)
		}
	})
}

// run is a cluster of complete nodes that executes scenarios.
type run struct {
	*Cluster
	*scenario.Recorder
	began       time.Time
	faultStates [scenario.MaxNodes + 1]faultState // by number
	// restoring is held while a stale copy runs, because two stale copies might verify each other.
	restoring sync.Mutex
	// changed is when a fault last began or ended.
	changed atomic.Int64
	// rolledBack says that a node has silently forgotten writes: strict reads may miss them.
	rolledBack atomic.Bool
	// logLevel is the level of the nodes' logs.
	logLevel slog.LevelVar

	s        scenario.Scenario
	ledger   *clients.Ledger
	receipts *receipts
	// storedNames holds the stored names of the buckets that have a delimiter from the start.
	storedNames map[string]string
	// backupTarget is the directory that holds the backups of all sites, or empty if no site takes
	// any. Its name differs between runs, and so must not affect the timeline.
	backupTarget string

	// others holds the other sites of a scenario with a link, if this is the first. They share the
	// Recorder and the ledger. nodeBase is added to the numbers of a site's nodes in the history
	// and the timeline.
	others   []*run
	nodeBase int
	// isLinked is set once all of the site's buckets have been linked.
	isLinked atomic.Bool
}

func takesBackups(site scenario.Scenario) bool { return len(site.Operations)+site.Backups > 0 }

// simulate starts the nodes of a scenario in virtual time.
func simulate(t *testing.T, s scenario.Scenario, timeline io.Writer, use func(*run)) {
	var backupTarget string
	if slices.ContainsFunc(s.Sites(), takesBackups) {
		backupTarget = newBackupTarget(t)
	}

	cryptotest.SetGlobalRandom(t, s.Seed)
	synctest.Test(t, func(t *testing.T) {
		seedRuntime(s.Seed)
		// The cluster is created before time 0, so that the timeline matches the scenario's times.
		r := &run{began: time.Now().Add(setUpTime), backupTarget: backupTarget}
		if s.Link != nil || s.Networks > 0 { // Nodes that are not on loopback wait before they create a cluster.
			r.began = r.began.Add(2 * setUpTime)
		}

		r.Recorder = scenario.NewRecorder(timeline, r.now)
		r.startSite(t, s, nil)
		if s.Link != nil {
			for i, own := range s.Sites()[1:] {
				site := &run{
					began:        r.began,
					Recorder:     r.Recorder,
					s:            own,
					nodeBase:     (i + 1) * clients.SiteStride,
					backupTarget: backupTarget,
				}
				site.startSite(t, own, r.sites()[i].Cluster)
				r.others = append(r.others, site)
			}
			r.setUpSites(s)
		}

		time.Sleep(time.Until(r.began))
		use(r)
	})
}

// startSite starts the nodes of one site. beside is the previous site, or nil for the first.
func (r *run) startSite(t *testing.T, s scenario.Scenario, beside *Cluster) {
	o := Options{
		Nodes:        s.Nodes,
		Networks:     s.Networks,
		Zones:        s.Zones(),
		Seed:         s.Seed,
		SettleAt:     s.SettleAt,
		HistoryLimit: s.HistoryLimit,
		Beside:       beside,
		Log: func(i int) *slog.Logger {
			return slog.New(slog.NewTextHandler(nodeLog{r, r.nodeBase + i}, &slog.HandlerOptions{Level: &r.logLevel}))
		},
	}

	for _, setting := range slices.Concat(
		[]string{fmt.Sprint("tombstones_min_age=", scenario.TombstoneAge), fmt.Sprint("partitions=", partitions)},
		s.Settings,
	) {
		name, value, _ := strings.Cut(setting, "=")
		o.Settings = append(o.Settings, "STARLING_"+strings.ToUpper(name)+"="+value)
	}

	if s.Scripts+s.Transactions > 0 {
		prefixes := fmt.Sprintf("%[1]s/%[1]s,%[2]s/%[2]s", scenario.Scripts, scenario.Accounts)
		o.Settings = append(o.Settings, "STARLING_REDIS_PREFIXES="+prefixes)
	}
	if s.Quota > 0 { // The stores then also check their counts of the other buckets when they close.
		o.Settings = append(o.Settings, "STARLING_UNDECLARED_MAX_BYTES=1TiB")
	}
	if s.Count(fault.Full) > 0 { // A node may have to join while a disk is full.
		o.Settings = append(o.Settings, "STARLING_FORCE=true")
	}
	if s.Backups > 0 { // Each backup then lasts long enough for faults to interrupt it.
		o.Settings = append(o.Settings, "STARLING_BACKUP_BYTES_PER_SECOND=64KiB")
	}
	if takesBackups(s) {
		o.Settings = append(o.Settings, "STARLING_BACKUP_TARGETS="+r.backupTarget)
	}

	r.Cluster = New(t, o)
	r.declareBuckets(s)
	if s.Count(fault.Rot, fault.BadReads) > 0 {
		r.putCorruptibleKeys(s.Nodes)
	}

	// The delays begin only now, so that the setup ends before time 0.
	if len(s.RoundTrips) > 0 {
		r.separateZones(s)
	}
}

// separateZones delays the links between the scenario's zones, also for nodes that join later.
func (r *run) separateZones(s scenario.Scenario) {
	r.Count("runs with distant zones", 1)

	for i := 1; i <= scenario.MaxNodes; i++ {
		for k := 1; k <= scenario.MaxNodes; k++ {
			r.net.add(linkFaults{latency: s.RoundTrip(i, k) / 2}, link{r.ip(i), r.ip(k)})
		}
	}
}

const (
	partitions = 8
	setUpTime  = 10 * time.Second
)

func (r *run) now() time.Duration { return time.Since(r.began) }

// nodeLog writes a node's log into the timeline.
type nodeLog struct {
	r    *run
	node int
}

func (l nodeLog) Write(line []byte) (int, error) {
	_, rest, _ := bytes.Cut(bytes.TrimSpace(line), []byte(" level="))
	if l.r.backupTarget != "" {
		rest = bytes.ReplaceAll(rest, []byte(l.r.backupTarget), []byte("TARGET"))
	}
	if bytes.Contains(rest, []byte("checked the derived rows")) {
		l.r.faultStates[l.node-l.r.nodeBase].isChecked.Store(true)
	}

	l.r.Notef("n%d %s", l.node, rest)
	return len(line), nil
}

// runScenario runs the clients while it injects the faults, lets the cluster heal, and checks the
// history.
func (r *run) runScenario(s scenario.Scenario) {
	if s.Link != nil {
		r.runSites(s)
		return
	}

	r.openLedger(s)
	var all sync.WaitGroup
	end := r.now() + s.For
	if s.HasBallast() {
		all.Go(func() { r.callBallastKeys(oracle.Put, oracle.Strict, r.anyNode) })
	}

	registers := linear.New(linear.Options{
		Recorder:    r.Recorder,
		HTTP:        r.http,
		Keys:        s.Keys,
		Delimiter:   s.Delimiter,
		NeedsStamps: s.HistoryLimit > 0,
		AnyNode:     func() string { return r.URL(r.anyNode()) },
	})

	if s.HasFeed(linear.Bucket) {
		registers.Ledger = r.ledger
	}

	finishReaders := r.startReaders()
	working, stop := context.WithTimeout(r.t.Context(), s.For)
	defer stop()

	if s.Registers > 0 {
		all.Go(func() { registers.RunClients(working, s.Registers, s.Seed) })
	}

	for _, u := range s.Users() {
		all.Go(func() { r.ledger.RunUser(r.t.Context(), u, end, r.anyNode) })
	}

	finishBulkClients := r.startBulkClients(&all, end)
	finishShoppers := r.startShoppers(&all, end)
	documents := r.startDocumentClients(&all, end)
	r.startListers(&all, end)
	r.startDeclarations(&all)
	r.startOperator(&all)
	finishBackups := r.startBackups(&all)
	r.startFaults(&all)
	all.Wait()
	r.awaitLastWrites()
	if s.MayLoseOnlyCopy() && r.isLossReported() {
		finishReaders(false)
		r.Report(documents.Check()...)
		r.checkAndAcceptLoss()
		return
	}

	if s.Count(fault.Rot, fault.BadReads) > 0 {
		r.eventually("every damaged key is repaired", r.checkCorruptKeysRepaired)
	}

	isHealed := r.awaitHealing() && r.awaitSettling()
	// A feed cannot pass a key that is reported as lost; see [run.hasConverged].
	finishReaders(isHealed && (s.Count(fault.Flip) == 0 || !r.hasLossFinding()))
	if isHealed {
		registers.Finish(r.t.Context())
		finishBulkClients()
		finishShoppers()
		r.compareQueriesWithScans(documents)
		for _, key := range r.ledger.Keys() {
			if !r.readOwners(key) {
				break
			}
		}

		r.repeatOldWrites()
		r.raiseQuotas()
		r.countMapWrites()
		if s.HasMaps() && !r.ledger.History.HintsOnly { // Nothing is purged without anti-entropy.
			r.Count("maps purged and reused", r.ledger.ReusePurgedMaps(r.t.Context(), r.anyNode))
		}
		finishBackups()
		r.runDrill()
	}

	r.Report(r.ledger.History.Check()...)
	r.Report(registers.Check()...)
	r.Report(documents.Check()...)
}

// awaitLastWrites waits until no request can take effect any more, and all maps with a TTL have
// expired. The clients and the faults must have ended.
func (r *run) awaitLastWrites() {
	r.Notef("all faults are over")
	time.Sleep(2 * scenario.Timeout)
	if slices.ContainsFunc(r.sites(), func(site *run) bool { return site.s.Count(fault.BadSector) > 0 }) {
		time.Sleep(rescueDelay + rereadTime)
	}
	if r.s.MapTTL > 0 {
		time.Sleep(r.s.MapTTL + r.ledger.History.Skew)
	}
}

// settleTime is how long a healed cluster may take to cancel the late runs of maps and counters. It
// is far shorter than the interval of the periodic scan, so a lost trigger is a violation.
const settleTime = 3 * time.Second

// awaitSettling gives a healed cluster settleTime, and reports whether its replicas agree again.
func (r *run) awaitSettling() bool {
	if !slices.ContainsFunc(r.ledger.History.Calls, func(c *oracle.Call) bool { return c.Map != nil }) {
		return true
	}

	time.Sleep(settleTime)
	return r.eventually("the cluster has settled", r.checkHealed)
}

// repeatOldWrites replays writes of maps and counters after the final reads, and repeats the final
// reads of their keys.
func (r *run) repeatOldWrites() {
	keys := r.ledger.RepeatOldWrites(r.t.Context(), func(site int) int { return r.sites()[site].anyNodeInHistory() })
	r.Count("writes repeated after healing", len(keys))

	for _, key := range keys {
		for _, site := range r.survivors() {
			if !site.readOwners(key) {
				return
			}
		}
	}
}

// openLedger creates the ledger in which the clients of all sites record their calls.
func (r *run) openLedger(s scenario.Scenario) {
	anySite := func(is func(*run) bool) bool { return slices.ContainsFunc(r.sites(), is) }
	ledger := clients.New(clients.Options{
		History:  s.History(),
		Recorder: r.Recorder,
		HTTP:     r.http,

		QuotaBuckets:    s.QuotaBuckets(),
		DeclaredBuckets: s.DelimitedBuckets(), // The scratch bucket is declared only for a delimiter.

		URL: func(node int) string {
			site, i := r.locate(node)
			return site.URL(i)
		},
		StalledSince: func(node int, since time.Duration) bool {
			site, i := r.locate(node)
			return site.faultStates[i].stalledSince(since)
		},
		Acknowledged: func(c *oracle.Call, a clients.Response) { r.sites()[c.Site].receipts.keep(c, a) },
		RolledBack:   func() bool { return anySite(func(site *run) bool { return site.rolledBack.Load() }) },
		FaultsChangedSince: func(since time.Duration) bool {
			return anySite(func(site *run) bool { return site.changed.Load() >= int64(since) })
		},
	})

	r.s = s
	for _, site := range r.sites() {
		site.ledger, site.receipts = ledger, &receipts{}
	}
}

// startOperator starts the site's operator, if it has one.
func (r *run) startOperator(all *sync.WaitGroup) {
	if len(r.s.Operations) > 0 {
		all.Go(r.runOperations)
	}
}

// startFaults injects each fault of the site at its time.
func (r *run) startFaults(all *sync.WaitGroup) {
	for _, f := range r.s.Faults {
		all.Go(func() {
			time.Sleep(f.At)
			r.injectFault(f)
		})
	}
}

// countMapWrites counts the acknowledged writes of maps by the faults that they were exposed to.
func (r *run) countMapWrites() {
	for _, c := range r.ledger.History.Calls {
		if c.Bucket != scenario.Maps || c.Map == nil || c.Kind == oracle.Get || c.Outcome != oracle.Acknowledged {
			continue
		}

		exposed := map[string]bool{"map writes": true, "map writes retried": len(c.Tries) > 1}
		for _, f := range r.s.Faults {
			switch {
			case slices.Contains([]fault.Kind{fault.Cut, fault.Mute, fault.Split, fault.Deaf}, f.Kind) &&
				f.At <= c.Ended && c.Began <= f.At+f.For:
				exposed["map writes during a partition"] = true
			case slices.Contains([]fault.Kind{fault.Join, fault.Leave}, f.Kind) && c.Ended <= f.At:
				exposed["map writes before a ring change"] = true
			case slices.Contains([]fault.Kind{fault.Wipe, fault.Replace, fault.Remove}, f.Kind) && c.Ended <= f.At:
				exposed["map writes before a lost disk"] = true
			}
		}

		for counter, occurred := range exposed {
			if occurred {
				r.Count(counter, 1)
			}
		}
	}
}

// anyNode picks a node that clients know of. It may be down.
func (r *run) anyNode() int {
	nodes := slices.DeleteFunc(r.remainingNodes(), func(i int) bool { return r.faultStates[i].hidden.Load() })
	if len(nodes) == 0 {
		return 0 // no node
	}
	return nodes[rand.N(len(nodes))]
}

// callBallastKeys makes a call for every key of the ballast.
func (r *run) callBallastKeys(kind oracle.Kind, level oracle.Level, node func() int) {
	for k := range 16 {
		c := r.ledger.Begin(oracle.Call{
			Client: clients.Ballast,
			Kind:   kind,
			Level:  level,
			Bucket: clients.Ballast,
			Key:    fmt.Sprint(r.s.Seed, "-", k),
		})
		r.ledger.Call(r.t.Context(), c, func() int { return r.nodeBase + node() })
	}
}

// healTime limits each wait after the faults have ended.
const healTime = 5 * time.Minute

// eventually waits for a condition, and reports a violation on a timeout.
func (r *run) eventually(description string, check func() error) bool {
	return r.eventuallyWithin(healTime, description, check)
}

func (r *run) eventuallyWithin(limit time.Duration, description string, check func() error) bool {
	deadline := time.Now().Add(limit)
	for failures := 1; ; failures++ {
		err := check()
		if err == nil {
			return true
		}
		if time.Now().After(deadline) {
			r.Violatef(oracle.Stuck, "waited %v until %s: %v", limit, description, err)
			return false
		}
		time.Sleep(backoff.Exponential{First: 100 * time.Millisecond, Max: 3 * time.Second}.Delay(failures))
	}
}

// adminRequest returns a function that sends an operator's request to any node.
func (r *run) adminRequest(method, path, body string) func() error {
	return func() error {
		at := r.anyNode()
		if a := r.requestWithin(scenario.RetryWindow, at, method, path, body); a.Status/100 != 2 {
			return fmt.Errorf("n%d answers %s %s with %v", at, method, path, a)
		}
		return nil
	}
}

// remainingNodes lists the nodes that should still be members.
func (r *run) remainingNodes() (nodes []int) {
	for i := 1; i <= r.size(); i++ {
		if !r.faultStates[i].removed.Load() {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// awaitHealing waits for [run.checkHealed] after the faults have ended, and reports whether the
// cluster has healed.
func (r *run) awaitHealing() bool {
	r.finishLeaves()

	// A single node cannot tell that its clock is ahead, and overlapping clock faults add up. The
	// tombstones that it has dated in that time are not due before their timestamps.
	limit := healTime
	if len(r.remainingNodes()) == 1 {
		limit += r.s.MaxClockLead()
	}
	return r.eventuallyWithin(limit, "the cluster has healed", r.checkHealed)
}

// checkHealed returns nil once every node sees all others, no transfers, hints or repairs remain,
// and all deleted keys are purged.
func (r *run) checkHealed() error {
	nodes := r.remainingNodes()
	for _, i := range nodes {
		if m := r.member(i); m.hasExited() {
			return fmt.Errorf("n%d has ended: %v", i, m.err)
		}

		var doc admin.Cluster
		if err := errors.Join(r.member(i).node.Ready(), r.getJSON(i, "/v1/cluster", &doc)); err != nil {
			return fmt.Errorf("n%d: %w", i, err)
		}

		doc.Members = slices.DeleteFunc(doc.Members, func(m admin.Member) bool { return m.State == "removed" })
		for _, m := range doc.Members {
			if m.State != "active" || !m.Alive || !m.Responded || m.Hints > 0 {
				return fmt.Errorf("for n%d, %s is %s, alive %v, answering %v, and has %d hints",
					i, m.Name, m.State, m.Alive, m.Responded, m.Hints)
			}
		}

		if len(doc.Members) != len(nodes) {
			return fmt.Errorf("n%d knows %d of %d members", i, len(doc.Members), len(nodes))
		}
		if err := r.checkNoTransfersAt(i); err != nil {
			return err
		}
	}

	// A repair that has failed during a fault waits for up to 30 s, even if its table is readable.
	var scrub admin.ScrubStatus
	if err := r.getJSON(nodes[0], "/v1/scrub", &scrub); err != nil {
		return err
	}
	for _, m := range scrub.Members {
		if m.Repairing {
			return fmt.Errorf("%s has not repaired its damage", m.Node)
		}
	}

	if r.ledger.History.HintsOnly {
		return nil
	}

	var doc admin.Convergence
	if err := r.getJSON(nodes[0], "/v1/convergence?pairs=false", &doc); err != nil {
		return err
	}
	if !r.hasConverged(doc) || doc.Tombstones > 0 {
		return fmt.Errorf("converged %v, %d tombstones, the purge waits for %v",
			doc.Converged, doc.Tombstones, doc.PurgeBlockers)
	}

	return nil
}

// requireCheckedStore reports a violation unless node i has compared its derived rows, such as
// index entries, with its data rows while it stopped. A store with damage omits that assertion.
func (r *run) requireCheckedStore(i int) {
	switch s := &r.faultStates[i]; {
	case !invariant.Enabled:
	case s.isChecked.Load():
		r.Count("stores checked", 1)
	default:
		r.Violatef(oracle.Unchecked, "n%d has stopped without checking its derived rows", i)
	}
}

// end stops the nodes, each of which must release all its resources.
func (r *run) end() {
	r.http.CloseIdleConnections()
	for _, site := range r.others {
		site.end()
	}

	r.logLevel.Set(slog.LevelDebug) // for requireCheckedStore
	for _, i := range r.remainingNodes() {
		r.member(i).drive.clearFaults()
		r.member(i).stop()
	}

	for _, i := range r.remainingNodes() {
		r.stop(i)
		r.requireCheckedStore(i)
	}

	time.Sleep(15 * time.Second) // Let memberlist's goroutines exit.
	for i := 1; i <= r.size(); i++ {
		if m := r.member(i); m.descriptors()+m.process.Goroutines() > 0 {
			r.Violatef(oracle.Leak, "n%d has ended, and left %d goroutines, %d files and %d connections",
				i, m.process.Goroutines(), m.drive.files.Load(), m.host.conns.Load())
		}
	}

	if r.backupTarget != "" { // The digest covers messages that name the target.
		r.Notef("%d bytes were sent", r.net.sent.Load())
		return
	}
	r.Notef("%d bytes were sent, with the digest %016x", r.net.sent.Load(), r.net.digest.Load())
}
