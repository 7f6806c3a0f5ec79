package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"starling/client/admin"
	"starling/lab/oracle"
	"starling/lab/scenario"
	"starling/server/backup/archive"
	"starling/store/bucket"
	"starling/store/datatype"
)

// An instantChecker takes the backups of [scenario.Scenario.Backups], and checks each against the
// writes of its own clients.
type instantChecker struct {
	operator
	target string
	// isHealed is true for the last backup, during which every write must succeed.
	isHealed bool

	mu     sync.Mutex
	writes []*oracle.UniqueWrite
}

// startBackups spreads the scenario's backups over its faults. finish must be called once the
// cluster has healed.
func (r *run) startBackups(all *sync.WaitGroup) (finish func()) {
	if r.s.Backups == 0 {
		return func() {}
	}

	c := &instantChecker{operator: operator{run: r}, target: r.backupTarget + "/instants"}
	all.Go(func() {
		for range r.s.Backups {
			time.Sleep(rand.N(3 * r.s.For / time.Duration(2*r.s.Backups)))
			if err := c.backUp(); err != nil {
				r.Notef("a backup has failed: %v", strings.ReplaceAll(err.Error(), r.backupTarget, "TARGET"))
			}
		}
	})

	return func() {
		c.isHealed = true
		if err := c.backUp(); err != nil {
			r.Violatef(oracle.Stuck, "a backup has failed after all faults: %v", err)
		}
	}
}

// backUp takes and checks one backup, during which three clients write.
func (c *instantChecker) backUp() error {
	i := c.anyNode()
	if i == 0 || c.member(i).hasExited() {
		return fmt.Errorf("n%d is not running", i)
	}

	var isOver atomic.Bool
	var others sync.WaitGroup
	defer others.Wait()
	defer isOver.Store(true)

	for writer := range 3 {
		others.Go(func() {
			for n := 0; !isOver.Load(); n++ {
				if c.write(writer == 0); n > 40 { // A fault is delaying the backup.
					time.Sleep(time.Duration(n) * 10 * time.Millisecond)
				}
			}
		})
	}
	others.Go(func() { c.delayLink(i, &isOver) })

	request := admin.BackupRequest{Kind: admin.JobCreate, Target: c.target, Full: rand.N(4) == 0}
	if request.Buckets = []string{scenario.Pairs, scenario.Notes}; rand.N(3) == 0 {
		request.Buckets = append(request.Buckets, scenario.Anchors)
	}

	began := c.now()
	job, err := c.runJob(i, request)
	if err != nil {
		return err
	}

	c.check(job, began)
	return nil
}

// delayLink delays the messages from node i to another node, so that the snapshots are not taken
// together. It sometimes delays a few of them by more than a hold may last.
func (c *instantChecker) delayLink(i int, isOver *atomic.Bool) {
	other := c.anyNode()
	if other == 0 || len(c.s.RoundTrips) > 0 {
		return
	}

	l := link{c.ip(i), c.ip(other)}
	add := func(latency time.Duration) {
		c.changed.Store(int64(c.now()))
		c.net.add(linkFaults{latency: latency}, l)
	}

	const usual, late = 20 * time.Millisecond, 250 * time.Millisecond
	add(usual)
	if time.Sleep(rand.N(10 * usual)); rand.N(3) == 0 {
		add(late)
		time.Sleep(usual)
		add(-late)
	}

	for n := 0; n < 20 && !isOver.Load(); n++ {
		time.Sleep(usual)
	}
	add(-usual)
}

// write sends one write through a random node, and records it.
func (c *instantChecker) write(isTransaction bool) {
	w := &oracle.UniqueWrite{Level: oracle.Strict, Began: c.now()}
	method, query, body := "PUT", "", "1"

	c.mu.Lock()
	n := len(c.writes)
	var earlier oracle.UniqueWrite
	if n > 0 {
		earlier = *c.writes[rand.N(n)]
	}
	c.writes = append(c.writes, w)

	keyIn := func(bucket, suffix string) string { return fmt.Sprint(bucket, "/", n, suffix) }
	switch kind := rand.N(8); {
	case isTransaction:
		w.Keys = []string{keyIn(scenario.Anchors, ""), keyIn(scenario.Pairs, "a"), keyIn(scenario.Pairs, "b")}
	case kind == 0 && earlier.Acknowledged > 0 && strings.HasPrefix(earlier.Keys[0], scenario.Pairs):
		w.Keys, w.IsDelete, method, body = earlier.Keys, true, "DELETE", ""
	case kind == 1:
		w.Keys = []string{keyIn(scenario.Pairs, "")}
	case kind == 2 && c.s.Allows(oracle.One):
		w.Keys, w.Level, query = []string{keyIn(scenario.Notes, "")}, oracle.One, "&consistency=any"
	case kind == 3 && c.s.Allows(oracle.Sloppy):
		w.Keys, w.Level = []string{keyIn(scenario.Notes, "")}, oracle.Sloppy
	default:
		w.Keys, query = []string{keyIn(scenario.Notes, "")}, "&sloppy=false"
	}
	c.mu.Unlock()

	path := strings.Replace(w.Keys[0], "/", "/keys/", 1)
	if isTransaction {
		var ops []string
		for _, key := range w.Keys {
			bucket, name, _ := strings.Cut(key, "/")
			ops = append(ops, fmt.Sprintf(`{"op":"put","bucket":%q,"key":%q,"value":"1"}`, bucket, name))
		}
		method, path, body = "POST", scenario.Anchors+"/transaction", `{"operations":[`+strings.Join(ops, ",")+"]}"
	}
	if !strings.HasPrefix(path, scenario.Notes) {
		query += "&conflicts=linearizable"
	}

	path = fmt.Sprint("/v1/buckets/", path, "?timeout=", scenario.Timeout, query)
	if a := c.requestWithin(2*scenario.Timeout, c.anyNode(), method, path, body); a.Status/100 != 2 {
		if c.isHealed && !isTransaction { // Between distant zones, a transaction needs most of its timeout.
			c.Violatef(oracle.Unavailable, "%v has failed during a backup of a healthy cluster: %v", w, a)
		}
		time.Sleep(20 * time.Millisecond)
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	w.Acknowledged = c.now()
}

// check compares the files of a backup with the writes so far.
func (c *instantChecker) check(job admin.BackupJob, began time.Duration) {
	a := must(archive.Open(archive.Config{Targets: []string{c.backupTarget}}, c.target))
	defer a.Close()

	m := must(a.Manifest(c.t.Context(), job.Backup, admin.BackupComplete))
	b := oracle.Instant{Began: began, Has: map[string]bool{}, HasAllMembers: len(m.Unavailable) == 0}
	b.Includes = func(key string) bool {
		name, _, _ := strings.Cut(key, "/")
		return slices.Contains(m.SelectedBuckets, name)
	}

	for _, part := range m.Parts() {
		for _, e := range must(a.Objects(c.t.Context(), part)) {
			name, _, _ := bucket.ParseStoredName(e.Ref.Bucket)
			b.Has[name+"/"+e.Ref.Key] = len(datatype.Read(m.Registry.Find(name).Properties.Mode, e.Object, 0).Live) > 0
		}
	}

	if m.Instant.IsZero() {
		c.Violatef(oracle.Torn, "a backup has no instant: %q", job.Notes)
	}
	if c.rolledBack.Load() {
		return // As for strict reads, the quorum may lack a write that a node has forgotten.
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	c.Count("backups checked", 1)
	if !b.HasAllMembers {
		c.Count("backups without a member", 1)
	}
	c.Report(b.Check(c.writes)...)
}
