package sim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/client/admin"
	"starling/lab/fault"
	"starling/lab/oracle"
	"starling/lab/scenario"
	"starling/ring"
)

// dataDir is where a node keeps its store on its disk.
const dataDir = "/data"

// rewriteFiles calls change for every file of a stopped node whose name contains part, and writes
// back the result. A nil result removes the file.
func (r *run) rewriteFiles(disk *vfs.MemFS, part string, change func(content []byte) []byte) {
	names, err := disk.List(dataDir)
	for _, name := range slices.Sorted(slices.Values(names)) {
		if strings.Contains(name, part) {
			err = errors.Join(err, changeFile(disk, disk.PathJoin(dataDir, name), change))
		}
	}

	dir, dirErr := disk.OpenDir(dataDir)
	if err = errors.Join(err, dirErr); err == nil {
		err = errors.Join(dir.Sync(), dir.Close())
	}
	if err != nil {
		r.t.Error(err)
	}
}

func changeFile(disk *vfs.MemFS, path string, change func([]byte) []byte) error {
	f, err := disk.Open(path)
	if err != nil {
		return err
	}

	content, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close(), disk.Remove(path)); err != nil {
		return err
	}

	content = change(content)
	if content == nil {
		return nil
	}

	if f, err = disk.Create(path, vfs.WriteCategoryUnspecified); err != nil {
		return err
	}

	_, err = f.Write(content)
	return errors.Join(err, f.Sync(), f.Close())
}

const (
	// rescueDelay is how long the operator takes to overwrite the bad sector of a log. Until then,
	// the node blocks purges and cannot leave. The sector's data is lost for good.
	rescueDelay = 10 * time.Second
	// rereadTime is how long a node may take to merge the log after that.
	rereadTime = 15 * time.Second
)

// loseLog cuts a node's power, and removes or truncates its logs before it starts again. The fault
// BadSector instead makes a part of the logs, or of another kind of file, unreadable.
func (r *run) loseLog(i int, f scenario.Fault) {
	// A node need not detect the loss of what it synced in its last seconds. So it is first cut
	// off, and acknowledges nothing to a quorum, until it has had time to record its positions.
	isolated := scenario.Fault{Kind: fault.Split, Nodes: []int{i}}
	r.applyLinkEffects(isolated, +1)
	r.faultStates[i].hidden.Store(r.s.MayLoseOnlyCopy()) // A single node is a quorum.

	for stalled := true; stalled; {
		since := r.now()
		time.Sleep(3 * time.Second)
		stalled = r.faultStates[i].stalledSince(since)
	}

	disk := r.powerOff(i)
	r.applyLinkEffects(isolated, -1)
	r.faultStates[i].hidden.Store(false)

	files := ".log"
	if f.Kind == fault.BadSector && rand.N(2) == 0 {
		others := []string{"MANIFEST-", "mirror-", "OPTIONS-", "POSITIONS-0", "POSITIONS-1", "RECORDS-0", "RECORDS-1"}
		files = others[rand.N(len(others))]
	}

	r.rewriteFiles(disk, files, func(content []byte) []byte {
		if f.Kind == fault.LoseLog {
			return nil
		}

		at := rand.N(1 + len(content)>>rand.N(6))
		if f.Kind == fault.CutLog {
			return append([]byte{}, content[:at]...)
		}

		// Reads are aligned, so none of them returns only a part of an aligned mark.
		if at -= at % len(badSector); at+len(badSector) <= len(content) {
			copy(content[at:], badSector)
		}
		return content
	})

	time.Sleep(f.For)
	if f.Kind == fault.BadSector {
		rescueAt := time.Now().Add(rescueDelay)
		r.member(i).rescueAt.Store(&rescueAt)
	}
	r.restartWithPowerLoss(i, disk)
}

// hasConverged is like [admin.Convergence.Converged], but tolerates lost keys after a flipped bit,
// which may have destroyed the only replica of a failed write. [run.readOwners] judges that loss.
func (r *run) hasConverged(doc admin.Convergence) bool {
	return doc.Converged || r.s.Count(fault.Flip) > 0 && len(doc.Damaged) > 0 &&
		doc.Stale == 0 && len(doc.Unreachable) == 0 && doc.Hints == 0 && doc.Bootstrapping == 0
}

func isLoss(f admin.Finding) bool { return f.Name == "WritesLost" || f.Name == "KeysLost" }

// hasLossFinding reports whether a node responds, and asks the operator to accept a loss.
func (r *run) hasLossFinding() bool {
	var health admin.Health
	return r.getJSON(r.anyNode(), "/v1/health", &health) == nil && slices.ContainsFunc(health.Findings, isLoss)
}

// isLossReported scrubs the disks, and reports whether health then asks the operator to accept a
// loss. If it does not, every acknowledged write must have survived.
func (r *run) isLossReported() (isReported bool) {
	for _, i := range r.remainingNodes() {
		r.member(i).drive.clearFaults()
	}

	r.eventually("a scrub has started", r.adminRequest("POST", "/v1/scrub", ""))
	r.eventually("all damage is repaired or reported", func() error {
		var scrub admin.ScrubStatus
		var health admin.Health
		at := r.anyNode()
		if err := errors.Join(r.getJSON(at, "/v1/scrub", &scrub), r.getJSON(at, "/v1/health", &health)); err != nil {
			return err
		}

		isReported = slices.ContainsFunc(health.Findings, isLoss)
		for _, m := range scrub.Members {
			if m.Running || !isReported && (m.Repairing || m.KeysLost) {
				return fmt.Errorf("%+v", m)
			}
		}
		return nil
	})

	return isReported
}

// checkAndAcceptLoss ends a run in which the cluster has reported a loss. Until the operator
// accepts it, reads may fail, but all rules apply to those that succeed. Afterwards a key may have
// an older value or none, but the cluster must heal and serve every key.
func (r *run) checkAndAcceptLoss() {
	r.Count("losses reported and accepted", 1)
	for _, key := range r.ledger.Keys() {
		r.ledger.Inspect(r.t.Context(), key, oracle.Strict, r.anyNode)
	}
	r.Report(r.ledger.History.Check()...)

	r.eventually("the loss is accepted", r.adminRequest("POST", "/v1/cluster/accept-loss", ""))
	if !r.awaitHealing() {
		return
	}

	for _, key := range r.ledger.Keys() {
		if !r.readOwners(key) {
			return
		}
	}
}

// corruptibleKeys returns the paths of the keys that the fault Rot damages. They are neighbours in
// one partition, and node i damages key 2i-1, so that no two nodes damage the same block.
func corruptibleKeys(nodes int) (paths []string) {
	for n := 1000; len(paths) <= 2*nodes; n++ {
		if key := fmt.Sprint(n); ring.Partition("rot", key, partitions) == 0 {
			paths = append(paths, "/v1/buckets/rot/keys/"+key)
		}
	}
	return paths
}

// corruptibleValue returns the value of a key of corruptibleKeys. It fills a block, and cannot be
// compressed.
func corruptibleValue(k int) []byte {
	value := make([]byte, 17<<10)
	_, _ = rand.NewChaCha8([32]byte{byte(k)}).Read(value) // never fails
	return value
}

// putCorruptibleKeys writes the keys of corruptibleKeys to all their owners.
func (r *run) putCorruptibleKeys(nodes int) {
	for k, path := range corruptibleKeys(nodes) {
		r.eventually("a key that is to rot is written",
			r.adminRequest("PUT", path+"?consistency=all&sloppy=false", string(corruptibleValue(k))))
	}
}

// corruptKey stops a node and flips a bit in its own key of corruptibleKeys, if it has that key.
func (r *run) corruptKey(i int) {
	r.stop(i)
	disk := r.member(i).disk
	r.rewriteFiles(disk, ".sst", func(content []byte) []byte {
		if at := bytes.Index(content, corruptibleValue(2*i - 1)[512:544]); at >= 0 {
			content[at] ^= 1
		}
		return content
	})
	r.restart(i, disk)
}

// failReads makes one key of corruptibleKeys unreadable on a node's disk until the fault ends, and
// reads that key meanwhile. The key is the same on all nodes, so there may be no good copy.
func (r *run) failReads(i int, f scenario.Fault) {
	m := r.member(i)
	r.stop(i) // writes its tables, and empties its cache

	part := corruptibleValue(1)[512:544]
	m.unreadable.Store(&part)
	defer m.unreadable.Store(nil)

	r.restart(i, m.disk)
	r.faultStates[i].withoutLock(func() {
		for end := r.now() + f.For; r.now() < end; time.Sleep(min(time.Second, end-r.now())) {
			r.request(i, "GET", corruptibleKeys(1)[1]+"?consistency=all&sloppy=false", "")
		}
	})
}

// checkCorruptKeysRepaired returns nil once every owner can read every key of corruptibleKeys.
func (r *run) checkCorruptKeysRepaired() (err error) {
	for k, path := range corruptibleKeys(r.s.Nodes) {
		// Reading through each node in turn makes every owner read its own copy.
		for _, i := range r.remainingNodes() {
			a := r.requestWithin(scenario.RetryWindow, i, "GET", path+"?consistency=all&sloppy=false", "")
			if a.Status != http.StatusOK && a.Status != http.StatusMultipleChoices ||
				a.Status == http.StatusOK && !bytes.Equal(a.Body, corruptibleValue(k)) {
				err = fmt.Errorf("n%d answers GET %s with status %d", i, path, a.Status)
			}
		}
	}

	return err
}
