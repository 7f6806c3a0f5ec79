package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/client/admin"
	"starling/gossip"
	"starling/lab/fault"
	"starling/lab/oracle"
	"starling/lab/scenario"
	"starling/ring"
	"starling/store"
)

// faultState records the effects of a run's faults on one machine.
type faultState struct {
	// lifecycleMu is held by a fault while it stops and starts the node.
	lifecycleMu sync.Mutex
	// removed is set once the node is no longer a member, hidden while clients must not use it, and
	// flipped if its disk may have a flipped bit.
	removed, hidden, leaving, flipped atomic.Bool
	// isChecked is set once the store has checked its derived rows at the end of the run.
	isChecked atomic.Bool
	// stalls counts the faults that keep the node from serving. stalledUntil is when the last one
	// ended.
	stalls, stalledUntil atomic.Int64
}

// injectFault injects f, and returns when the fault has ended.
func (r *run) injectFault(f scenario.Fault) {
	text := f.String()
	if r.nodeBase > 0 {
		text = fmt.Sprintf("site %d: %s", r.site+1, text)
	}

	r.Notef("%s", text)
	defer r.Notef("over: %s", text)

	change := func() { r.changed.Store(int64(r.now())) }
	change()
	defer change()

	began := r.now()

	// Test the kind and not f.Links, which is empty if the fault isolates all nodes together.
	if len(f.Kind.Links([]int{1, 2})) > 0 {
		defer r.recordIncident(f.Kind, began)
		r.applyLinkEffects(f, +1)
		time.Sleep(f.For)
		r.applyLinkEffects(f, -1)
		return
	}

	if f.Kind == fault.Join {
		r.waitForStaleCopy()
		f.Nodes = []int{r.addMachine()}
	}

	var all sync.WaitGroup
	for _, i := range f.Nodes {
		all.Go(func() {
			if i <= r.size() && !r.faultStates[i].removed.Load() &&
				(r.injectOnlineFault(i, f) || r.injectExclusiveFault(i, f)) {
				r.recordIncident(f.Kind, began)
			} else {
				r.Notef("skipped: n%d is not running, or another fault controls it", i)
			}
		})
	}
	all.Wait()
}

// waitForStaleCopy waits while one of two staying nodes runs on a stale copy of its disk. Only the
// other node can reject that copy, so it must keep its disk. A join waits too, because the new node
// would count as a third node without knowing that the copy is stale.
func (r *run) waitForStaleCopy() {
	isLeaving := func(i int) bool { return r.faultStates[i].leaving.Load() }
	if len(slices.DeleteFunc(r.remainingNodes(), isLeaving)) > 2 {
		return
	}

	for !r.restoring.TryLock() { // on the ordinary runtime Lock would stop the clock
		time.Sleep(100 * time.Millisecond)
	}
	r.restoring.Unlock()
}

// stall excuses a node from its deadlines until over is called.
func (r *run) stall(i int) (over func()) {
	s := &r.faultStates[i]
	s.stalls.Add(1)
	return func() {
		s.stalledUntil.Store(int64(r.now()))
		s.stalls.Add(-1)
	}
}

func (s *faultState) stalledSince(t time.Duration) bool {
	return s.stalls.Load() > 0 || s.stalledUntil.Load() > int64(t)
}

// linkEffects returns, for each fault of the network, what it adds to the links that it affects.
var linkEffects = map[fault.Kind]func(by int) linkFaults{
	fault.Cut: cutEffect, fault.Deaf: cutEffect, fault.Mute: cutEffect, fault.Split: cutEffect,
	fault.Lossy: func(by int) linkFaults { return linkFaults{lossy: by} },
	fault.Slow:  func(by int) linkFaults { return linkFaults{slow: by} },
}

func cutEffect(by int) linkFaults { return linkFaults{cut: by} }

func (r *run) applyLinkEffects(f scenario.Fault, by int) {
	var links []link
	for _, l := range f.Links() {
		links = append(links, link{r.ip(l[0]), r.ip(l[1])})
	}
	r.net.add(linkEffects[f.Kind](by), links...)
}

// A faultFunc carries out a fault at node i, and returns when the fault is over.
type faultFunc func(r *run, i int, f scenario.Fault)

// onlineFaults are the faults during which the node continues to run.
var onlineFaults = map[fault.Kind]faultFunc{
	fault.Pause:  (*run).pause,
	fault.Starve: (*run).starve,
	fault.Ahead: func(r *run, i int, f scenario.Fault) {
		addTemporarily(&r.member(i).clock, int64(r.s.Skew), f.For)
	},
	fault.Behind: func(r *run, i int, f scenario.Fault) {
		addTemporarily(&r.member(i).clock, -int64(r.s.Skew), f.For)
	},
	fault.SlowDisk: func(r *run, i int, f scenario.Fault) { addTemporarily(&r.member(i).slowDisk, 1, f.For) },
	fault.Drop:     func(r *run, i int, _ scenario.Fault) { r.dropScratch(i) },
}

// exclusiveFaults are the faults that need exclusive control of the node. They run with the node's
// lifecycleMu held.
var exclusiveFaults = map[fault.Kind]faultFunc{
	fault.Join:      func(r *run, i int, _ scenario.Fault) { r.restartWithPowerLoss(i, r.member(i).disk) },
	fault.Full:      (*run).fillDisk,
	fault.Leave:     func(r *run, i int, _ scenario.Fault) { r.leave(i) },
	fault.Move:      func(r *run, i int, f scenario.Fault) { r.move(i, f.For) },
	fault.Crash:     (*run).crashAndStart,
	fault.Restart:   (*run).stopAndStart,
	fault.Flip:      (*run).flipBit,
	fault.Rot:       func(r *run, i int, _ scenario.Fault) { r.corruptKey(i) },
	fault.LoseLog:   (*run).loseLog,
	fault.CutLog:    (*run).loseLog,
	fault.BadReads:  (*run).failReads,
	fault.BadSector: (*run).loseLog,
	fault.Restore:   func(r *run, i int, f scenario.Fault) { r.restore(i, f.For) },
	fault.Rollback:  func(r *run, i int, f scenario.Fault) { r.rollBack(i, f.For) },
	fault.Wipe:      (*run).loseDisk,
	fault.Replace:   (*run).loseDisk,
	fault.Remove:    (*run).loseDisk,
}

func TestEveryFaultIsImplemented(t *testing.T) {
	for _, kind := range scenario.Kinds() {
		if linkEffects[kind] == nil && onlineFaults[kind] == nil && exclusiveFaults[kind] == nil {
			t.Errorf("scenarios may contain the fault %s, but whole nodes do not implement it", kind)
		}
	}
}

// injectOnlineFault injects f if it is in onlineFaults, and reports whether it is.
func (r *run) injectOnlineFault(i int, f scenario.Fault) bool {
	inject, ok := onlineFaults[f.Kind]
	if ok {
		inject(r, i, f)
	}
	return ok
}

// injectExclusiveFault injects a fault of exclusiveFaults, and reports whether it got control of
// the node.
func (r *run) injectExclusiveFault(i int, f scenario.Fault) bool {
	s := &r.faultStates[i]
	if !s.lifecycleMu.TryLock() {
		return false
	}
	defer s.lifecycleMu.Unlock()

	m := r.member(i)
	if s.leaving.Load() && f.Kind != fault.Crash && f.Kind != fault.Restart || m.hasExited() && f.Kind != fault.Join {
		return false
	}

	exclusiveFaults[f.Kind](r, i, f)
	return true
}

// withoutLock releases lifecycleMu while wait runs, so that the node can crash during the wait.
func (s *faultState) withoutLock(wait func()) {
	s.lifecycleMu.Unlock()
	wait()
	for !s.lifecycleMu.TryLock() { // on the ordinary runtime Lock would stop the clock
		time.Sleep(100 * time.Millisecond)
	}
}

// addTemporarily adds to x for the duration d.
func addTemporarily(x *atomic.Int64, by int64, d time.Duration) {
	x.Add(by)
	time.Sleep(d)
	x.Add(-by)
}

func (r *run) pause(i int, f scenario.Fault) {
	m := r.member(i)
	defer r.stall(i)()
	m.process.Pause(true)
	time.Sleep(f.For)
	m.process.Pause(false)
}

func (r *run) starve(i int, f scenario.Fault) {
	m := r.member(i)
	defer r.stall(i)()

	oneIn := uint32(10) << rand.N(8) // often and briefly, or seldom and long
	longest := time.Duration(oneIn) * 300 * time.Microsecond
	m.process.Starve(oneIn, int64(longest))
	time.Sleep(f.For)
	m.process.Starve(0, 0)
	time.Sleep(longest)
}

func (r *run) fillDisk(i int, f scenario.Fault) {
	m := r.member(i)
	m.drive.full.Store(true)
	r.faultStates[i].withoutLock(func() { time.Sleep(f.For) })
	m.drive.full.Store(false)
}

func (r *run) crashAndStart(i int, f scenario.Fault) {
	// Half of the time the disk falls behind first, so that there is something to lose. The
	// delay is the same for all nodes that crash together.
	addTemporarily(&r.member(i).slowDisk, 1, f.At%(2*slowSyncTime)-slowSyncTime)
	disk := r.powerOff(i)
	r.checkReceipts(i, disk)
	time.Sleep(f.For)
	r.restartWithPowerLoss(i, disk)
}

func (r *run) stopAndStart(i int, f scenario.Fault) {
	m := r.member(i)
	r.stop(i)
	time.Sleep(f.For)
	r.restart(i, m.disk)
}

func (r *run) flipBit(i int, f scenario.Fault) {
	m := r.member(i)
	r.stop(i) // writes its tables, and empties its cache
	r.restart(i, m.disk)
	r.faultStates[i].flipped.Store(true)
	r.member(i).drive.readsUntilFlip.Store(1 + rand.Int64N(4))
	time.Sleep(min(f.For, time.Second))
	r.callBallastKeys(oracle.Get, oracle.One, func() int { return i })
}

// randomCrashConfig chooses how much unsynced data a disk keeps after a power loss.
func randomCrashConfig() vfs.CrashCloneCfg {
	return vfs.CrashCloneCfg{
		UnsyncedDataPercent: []int{0, 0, 50, 100}[rand.N(4)],
		RNG:                 rand.New(rand.NewPCG(rand.Uint64(), 0)),
	}
}

func (r *run) powerOff(i int) *vfs.MemFS { return r.crash(i, randomCrashConfig()) }

// restartWithPowerLoss is like restart, but in a scenario with crashes, the node may first lose
// power while it opens its store.
func (r *run) restartWithPowerLoss(i int, disk *vfs.MemFS) {
	if seeded && r.s.Count(fault.Crash) > 0 && rand.N(3) == 0 {
		opening := &drive{MemFS: disk, machine: &machine{}}
		go func() {
			if s, err := store.Open(store.Options{Dir: dataDir, FS: opening, CacheBytes: 1 << 20}); err == nil {
				time.Sleep(time.Second)
				_ = s.Close() // The disk has already been copied.
			}
		}()

		time.Sleep(rand.N(12 * syncTime))
		disk = disk.CrashClone(randomCrashConfig())
		r.Notef("n%d loses power while it starts", i)
	}
	r.restart(i, disk)
}

// stop stops a node as an operator does.
func (r *run) stop(i int) {
	m := r.member(i)
	m.drive.clearFaults()
	m.stop()

	select {
	case <-m.done:
		if m.err != nil && !r.faultStates[i].leaving.Load() {
			r.Violatef(oracle.Failed, "n%d ended with: %v", i, m.err)
		}
	case <-time.After(healTime):
		r.Violatef(oracle.Stuck, "n%d does not stop", i)
	}
}

// restart starts a node. If a flipped bit prevents that, the node is replaced, as its error message
// advises.
func (r *run) restart(i int, disk *vfs.MemFS, settings ...string) {
	opened := r.stall(i) // it listens while it opens its store
	err := r.boot(i, disk, settings...)
	opened()

	switch {
	case errors.Is(err, store.ErrCorrupt) && r.faultStates[i].flipped.Load():
		r.Notef("n%d does not start: %v", i, err)
		r.replace(i)
	case err != nil:
		r.Violatef(oracle.Failed, "n%d does not start: %v", i, err)
	}
}

// replace starts a node on an empty disk, in the place of the last one on its machine.
func (r *run) replace(i int) {
	r.restart(i, vfs.NewCrashableMem(), "STARLING_REPLACE="+r.member(i).node.ID().String())
	r.eventually("all know the successor", func() error { return r.checkRestartPropagated(i) })
}

// loseDisk destroys a node's disk permanently.
func (r *run) loseDisk(i int, f scenario.Fault) {
	r.waitForStaleCopy()

	lost := r.member(i).node.ID()
	r.powerOff(i)
	switch f.Kind {
	case fault.Replace:
		time.Sleep(f.For)
		r.replace(i)
	case fault.Remove:
		r.faultStates[i].removed.Store(true)
		time.Sleep(f.For)
		r.remove(lost)
	case fault.Wipe:
		r.restart(i, vfs.NewCrashableMem())
		time.Sleep(f.For)
		r.eventually(
			"the wiped node has its old place",
			r.adminRequest("POST", "/v1/cluster/replace",
				fmt.Sprintf(`{"node":"%v","by":"%v"}`, lost, r.member(i).node.ID())),
		)
	}
}

func (r *run) remove(id ring.NodeID) {
	r.eventually("a dead node is removed",
		r.adminRequest("POST", "/v1/cluster/remove", fmt.Sprintf(`{"node":"%v"}`, id)))
}

// leave makes a node leave, and restarts it if it exits before the leave is complete. No node can
// leave until a reported loss is accepted, so the wait then falls to [run.finishLeaves].
func (r *run) leave(i int) {
	r.leaveUnless(i, func() bool { return r.s.MayLoseOnlyCopy() && r.hasLossFinding() })
}

// finishLeaves waits for the nodes that are still leaving. All faults must have ended.
func (r *run) finishLeaves() {
	for _, i := range r.remainingNodes() {
		if s := &r.faultStates[i]; s.leaving.Load() {
			s.lifecycleMu.Lock()
			r.leaveUnless(i, func() bool { return false })
			s.lifecycleMu.Unlock()
		}
	}
}

// leaveUnless waits until node i has left, or until isBlocked returns true.
func (r *run) leaveUnless(i int, isBlocked func() bool) {
	s := &r.faultStates[i]
	s.leaving.Store(true)
	r.eventually("a node has left", func() (err error) {
		report := r.adminRequest("POST", "/v1/cluster/leave", fmt.Sprintf(`{"node":"%v"}`, r.member(i).node.ID()))
		s.withoutLock(func() {
			err = report() // Repeat the request, because the node that received it may lose its disk.
			time.Sleep(3 * time.Second)
		})

		switch m := r.member(i); {
		case !m.hasExited() && isBlocked():
			return nil
		case !m.hasExited():
			return errors.Join(err, fmt.Errorf("n%d runs: %v", i, m.node.Ready()))
		case m.err == nil || errors.Is(m.err, gossip.ErrRemoved):
			s.removed.Store(true)
			return nil
		default:
			r.Notef("n%d ended with: %v", i, m.err)
			r.restart(i, m.disk)
			return m.err
		}
	})
}

// checkRestartPropagated returns nil once all nodes have learned of the latest start of node i.
func (r *run) checkRestartPropagated(i int) error {
	m := r.member(i)
	if m.hasExited() {
		return fmt.Errorf("n%d has ended: %w", i, m.err)
	}

	for _, other := range r.remainingNodes() {
		var doc admin.Cluster
		if err := r.getJSON(other, "/v1/cluster", &doc); err != nil {
			return err
		}
		if !slices.ContainsFunc(doc.Members, func(x admin.Member) bool {
			return x.ID == m.node.ID().String() && x.Boot == m.node.Boot()
		}) {
			return fmt.Errorf("n%d does not know this start of n%d", other, i)
		}
	}

	return nil
}

// restore starts a node on a copy of its disk from before its last start, as often as a
// service manager might. It must be refused each time.
func (r *run) restore(i int, age time.Duration) {
	r.stop(i)
	disk := r.member(i).disk
	outdated := disk.CrashClone(vfs.CrashCloneCfg{})
	r.restart(i, disk)
	time.Sleep(age)
	if r.member(i).disk != disk || r.checkRestartPropagated(i) != nil || !r.restoring.TryLock() {
		return // A peer might legitimately accept the copy as current.
	}
	defer r.restoring.Unlock()

	r.faultStates[i].hidden.Store(true)
	defer r.faultStates[i].hidden.Store(false)

	r.stop(i)
	for start := 1; start <= 4 && r.boot(i, outdated) == nil; start++ {
		select {
		case <-r.member(i).done:
		case <-time.After(healTime):
			r.Violatef(oracle.Copy, "an outdated copy of n%d runs on at its start number %d", i, start)
			return
		}
	}
	r.restart(i, disk)
}

// rollBack resumes a node from a snapshot of its disk. If the node has published anything since the
// snapshot, the cluster rejects it and it is replaced.
func (r *run) rollBack(i int, age time.Duration) {
	snapshot := r.member(i).disk.CrashClone(vfs.CrashCloneCfg{})
	time.Sleep(age)
	r.waitForStaleCopy()
	r.rolledBack.Store(true)
	r.powerOff(i)
	r.faultStates[i].hidden.Store(true)
	r.restart(i, snapshot)

	m := r.member(i)
	r.eventually("a snapshot is accepted or refused", func() error {
		if m.hasExited() {
			return nil
		}
		return r.checkRestartPropagated(i)
	})

	time.Sleep(time.Second)
	if m.hasExited() && errors.Is(m.err, gossip.ErrStaleDataDir) {
		r.replace(i)
	}
	r.faultStates[i].hidden.Store(false)

	if len(r.remainingNodes()) <= 2 {
		r.removeForgottenLeavers()
	}
}

// removeForgottenLeavers removes the nodes that have left, but still count as leaving. That happens
// if the only member that knew of their departure was rolled back while the other one was down.
func (r *run) removeForgottenLeavers() {
	var doc admin.Cluster
	r.eventually("a node lists the members", func() error { return r.getJSON(r.anyNode(), "/v1/cluster", &doc) })

	for i := 1; i <= r.size(); i++ {
		if s := &r.faultStates[i]; !s.leaving.Load() || !s.removed.Load() {
			continue
		}

		id := r.member(i).node.ID()
		isForgotten := func(m admin.Member) bool { return m.ID == id.String() && m.State == "leaving" }
		if slices.ContainsFunc(doc.Members, isForgotten) {
			r.remove(id)
		}
	}
}

func (r *run) dropScratch(i int) {
	if r.faultStates[i].hidden.Load() {
		return
	}

	c := r.ledger.Begin(oracle.Call{Client: "operator", Kind: oracle.Drop, Level: oracle.One, Bucket: scenario.Scratch})
	a := r.request(i, "DELETE", "/v1/buckets/"+c.Bucket+"?confirm="+c.Bucket, "")
	c.Tries = []oracle.Try{{Node: i, Response: a.String()}}

	outcome := oracle.Unknown
	switch {
	case a.Status == http.StatusNoContent:
		outcome = oracle.Acknowledged
		c.Level = oracle.Strict
	case a.Status == http.StatusOK:
		outcome = oracle.Acknowledged
	case !a.IsInDoubt():
		outcome = oracle.Rejected
	}
	r.Recorder.End(c, outcome)

	// A bucket that was declared now refuses writes. Declare it again, so that the clients also
	// write to its next incarnation.
	path := "/v1/buckets/" + c.Bucket
	if !strings.Contains(string(r.request(i, "GET", path, "").Body), `"refuses_writes":true`) {
		return
	}

	a = r.request(i, "PUT", path+"?confirm="+c.Bucket, "{}")
	r.Notef("operator: declare %s; n%d: %v", c.Bucket, i, a)
	if a.Status/100 == 4 && a.Status != http.StatusConflict {
		r.Violatef(oracle.Failed, "n%d has refused to declare %s again: %s", i, c.Bucket, a.Body)
	}
}
