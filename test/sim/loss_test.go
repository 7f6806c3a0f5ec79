package sim

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/client/admin"
	"starling/internal/skiptest"
)

// Two owners have a write. One of them loses its log, and the other its whole disk.
func TestALostLogAndALostDiskAreReported(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		c.Kill(3)
		c.awaitStatus(204, 1, "PUT", fixtureKeyPath+strict, "v")
		c.Kill(1)
		c.Kill(2)
		c.Wipe(1)

		disk := c.members[2].disk
		names, _ := disk.List(dataDir)
		for _, name := range names {
			if strings.HasSuffix(name, ".log") {
				_ = disk.Remove(disk.PathJoin(dataDir, name))
			}
		}

		c.start(3, c.members[3].disk)
		c.start(2, disk)
		c.start(1, c.members[1].disk, "STARLING_REPLACE=n1")

		c.await("health reports the loss", func() error {
			if a := c.request(3, "GET", fixtureKeyPath+strict, ""); a.Status == http.StatusNotFound {
				t.Fatal("an acknowledged key is not found, although its loss was not accepted")
			}
			if a := c.request(3, "GET", "/v1/health", ""); !strings.Contains(string(a.Body), "WritesLost") {
				return fmt.Errorf("%s", a.Body)
			}
			return nil
		})

		if a := c.request(3, "POST", "/v1/cluster/accept-loss", ""); a.Status != http.StatusOK {
			t.Fatalf("accept-loss returned %d %s, want 200", a.Status, a.Body)
		}

		c.await("no partition moves", c.checkNoTransfers)
		c.awaitStatus(404, 3, "GET", fixtureKeyPath+strict, "")
	})
}

// destroyLatestEdit sets the field f of a map on all of its owners, and then restarts the owners
// with that edit damaged on their disks. They find the damage when they next read the map.
func (c *Cluster) destroyLatestEdit(path string, owners []int) {
	c.t.Helper()
	value := base64.StdEncoding.EncodeToString(corruptibleValue(1))
	c.awaitStatus(200, owners[0], "PATCH", path+"?consistency=all&sloppy=false", `{"f":"`+value+`"}`)

	for _, i := range owners {
		c.Stop(i)
		flipInPlace(c.t, c.member(i).disk, []byte(value[512:528]))
	}
	for _, i := range owners {
		c.start(i, c.member(i).disk)
	}
}

// awaitLostKey waits until every owner reports a key as lost. A read does not show that, because
// each owner repairs the damage on its own, and one owner's report makes the read fail as in-doubt.
func (c *Cluster) awaitLostKey(path string, owners []int) {
	c.t.Helper()
	c.await("the owners to report the loss", func() error {
		a := c.request(owners[0], "GET", path+"?consistency=all&sloppy=false", "")
		if a.Status == http.StatusOK {
			c.t.Fatalf("the damaged key reads %.80s", a.Body)
		}
		if !bytes.Contains(a.Body, []byte("/problems/in-doubt")) {
			return fmt.Errorf("%d %s", a.Status, a.Body)
		}

		a = c.request(owners[0], "GET", strings.NewReplacer("/buckets/", "/explain/", "/keys/", "/").Replace(path), "")
		for _, i := range owners {
			if !bytes.Contains(a.Body, fmt.Appendf(nil, "n%d has lost the key", i)) {
				return fmt.Errorf("n%d has not finished its repair: %s", i, a.Body)
			}
		}
		return nil
	})
}

// wantInDoubt checks that node i rejects reads and writes of a lost map, and applies nothing.
func (c *Cluster) wantInDoubt(i int, path string) {
	c.t.Helper()
	for _, r := range []struct{ method, query, body string }{
		{"GET", "", ""},
		{"GET", "?consistency=one", ""},
		{"PATCH", "", `{"rejected":1}`},
		{"PATCH", "?consistency=one", `{"rejected":1}`},
		{"DELETE", "", ""},
	} {
		a := c.request(i, r.method, path+r.query, r.body)
		if !bytes.Contains(a.Body, []byte("/problems/in-doubt")) || a.IsInDoubt() ||
			!bytes.Contains(a.Body, []byte(`"retryable":false`)) {
			c.t.Errorf("%s%s at n%d: %d %s, want in-doubt, which is not retryable",
				r.method, r.query, i, a.Status, a.Body)
		}
	}
}

// All owners lose a map, while a fallback holds a hint with an older state of it. Neither the hint
// nor an edit that reads the hint may make the map readable before the loss is accepted.
func TestHintDoesNotReplaceALostKey(t *testing.T) {
	withCluster(t, 4, func(c *Cluster) {
		const path, all = "/v1/buckets/b/keys/k", "?consistency=all&sloppy=false"
		c.declare("b", `{"conflicts":"map"}`)
		owners, holder := c.ownersOf("b", "k")

		c.Stop(owners[2])
		c.awaitStatus(200, holder, "PATCH", path+"?consistency=all", `{"f":"old"}`)
		c.Stop(holder)
		c.Start(owners[2])

		c.destroyLatestEdit(path, owners)
		c.start(holder, c.member(holder).disk)

		c.await("the owners to reject the hint", func() error {
			c.request(holder, "GET", path+all, "") // The read makes the owners find the damage.
			hints := c.request(holder, "GET", "/v1/hints", "").Body
			return errorUnless(bytes.Contains(hints, []byte("accept-loss")))
		})

		c.request(holder, "PATCH", path, `{"g":1}`)
		if a := c.request(holder, "GET", path+strict, ""); a.Status != http.StatusServiceUnavailable {
			t.Errorf("the lost key reads %d %.80s, want 503", a.Status, a.Body)
		}

		c.awaitLostKey(path, owners) // accept-loss does not cover a loss that an owner finds later.
		c.awaitStatus(200, holder, "POST", "/v1/cluster/accept-loss", "")
		c.await("the hint to arrive", func() error {
			return errorUnless(bytes.Contains(c.request(holder, "GET", path+all, "").Body, []byte(`"old"`)))
		})
	}, fewPartitions)
}

// All owners lose a map in a cluster whose two fallbacks could form a sloppy quorum. Their hints
// must not take the place of the map.
func TestFallbacksDoNotReplaceALostKey(t *testing.T) {
	withCluster(t, 5, func(c *Cluster) {
		const path = "/v1/buckets/b/keys/k"
		c.declare("b", `{"conflicts":"map"}`)
		owners, fallback := c.ownersOf("b", "k")
		c.destroyLatestEdit(path, owners)
		c.awaitLostKey(path, owners)

		// Both fallbacks store a hint for an edit, which the owners reject when they return.
		for _, i := range owners {
			c.Stop(i)
		}
		c.awaitStatus(200, fallback, "PATCH", path, `{"hinted":1}`)

		// The result must not depend on how many of the owners are up.
		for _, returned := range owners {
			c.start(returned, c.member(returned).disk)
			c.await("the fallback to reach the owner", func() error {
				return errorUnless(c.request(fallback, "GET", path, "").Status == http.StatusServiceUnavailable)
			})
			c.wantRejected(c.request(fallback, "PATCH", path, `{"rejected":1}`))
		}

		c.rejoin() // A fallback that reaches no owner would serve its hints.
		for i := 1; i <= c.size(); i++ {
			c.wantInDoubt(i, path)
		}

		c.awaitStatus(200, fallback, "POST", "/v1/cluster/accept-loss", "")
		c.await("the map to hold only the acknowledged edit", func() error {
			body := c.request(fallback, "GET", path+"?consistency=all&sloppy=false", "").Body
			return errorUnless(bytes.Contains(body, []byte("hinted")) && !bytes.Contains(body, []byte("rejected")))
		})
	}, fewPartitions)
}

// One owner's report of the loss is enough, because that owner has already requested the key from
// the others. The client must learn of accept-loss even if those are down.
func TestLostKeyIsInDoubtWhileOwnersAreDown(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		const path = "/v1/buckets/b/keys/k"
		owners := []int{1, 2, 3}
		c.declare("b", `{"conflicts":"map"}`)
		c.destroyLatestEdit(path, owners)
		c.awaitLostKey(path, owners)

		for _, i := range owners[1:] {
			c.Kill(i)
			c.wantInDoubt(1, path)
		}
	}, fewPartitions)
}

// The replicas of a lost key have equal hashes, so their comparison does not show the damage.
func TestClusterWithALostKeyHasNotConverged(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		const path = "/v1/buckets/b/keys/k"
		owners := []int{1, 2, 3}
		c.declare("b", `{"conflicts":"map"}`)
		c.destroyLatestEdit(path, owners)
		c.awaitLostKey(path, owners)

		if doc := getDocument[admin.Convergence](c, 1, "/v1/convergence"); doc.Converged || len(doc.Damaged) != 3 {
			t.Errorf("converged is %v and %v are damaged, want false and all members", doc.Converged, doc.Damaged)
		}

		c.awaitStatus(200, 1, "POST", "/v1/cluster/accept-loss", "")
		c.await("convergence after the loss was accepted", func() error {
			return errorUnless(getDocument[admin.Convergence](c, 1, "/v1/convergence").Converged)
		})
	}, fewPartitions)
}

// The damaged tables are kept for the sake of the lost keys, so they must not outlast their bucket.
func TestDroppingABucketDiscardsItsLostKeys(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		const path = "/v1/buckets/b/keys/k"
		owners := []int{1, 2, 3}
		keepsTables := func(i int) bool {
			names, err := c.member(i).disk.List(dataDir)
			return err != nil || strings.Contains(strings.Join(names, " "), "before-repair-")
		}

		c.declare("b", `{"conflicts":"map"}`)
		c.destroyLatestEdit(path, owners)
		c.awaitLostKey(path, owners)

		time.Sleep(time.Minute) // The healer checks for dropped buckets every ten seconds.
		if !keepsTables(1) {
			t.Fatal("the damaged tables were deleted while the bucket existed")
		}

		c.awaitStatus(204, 1, "DELETE", "/v1/buckets/b?confirm=b", "")
		c.await("the damaged tables to be deleted", func() error {
			return errorUnless(!slices.ContainsFunc(owners, keepsTables))
		})
	}, fewPartitions)
}

// A formerOwner is a stopped node that has an old replica of a map. The map's latest edit is
// damaged on all of its owners. The node regains the partition if the newcomer leaves.
type formerOwner struct {
	*Cluster
	node, newcomer int
	owners         []int
	path, oldValue string
}

// withFormerOwner runs a test in a cluster that has grown from three nodes to four.
func withFormerOwner(t *testing.T, test func(f formerOwner)) {
	withCluster(t, 3, func(c *Cluster) {
		pathOf := func(key int) string { return fmt.Sprint("/v1/buckets/b/keys/", key) }
		valueOf := func(key int) string { return base64.StdEncoding.EncodeToString(corruptibleValue(2 + key)) }

		c.declare("b", `{"conflicts":"map"}`)
		for key := range 16 {
			c.awaitStatus(200, 1, "PATCH", pathOf(key)+"?consistency=all&sloppy=false", `{"f":"`+valueOf(key)+`"}`)
		}

		c.Add()
		c.await("no partition moves", c.checkNoTransfers)

		f := formerOwner{Cluster: c, node: 4, newcomer: 4}
		for key := 0; f.node == f.newcomer; key++ {
			f.path, f.oldValue = pathOf(key), valueOf(key)
			f.owners, f.node = c.ownersOf("b", fmt.Sprint(key))
		}

		// The former owner stops before it has dropped its old replica.
		c.Stop(f.node)
		c.destroyLatestEdit(f.path, f.owners)
		test(f)
	}, fewPartitions)
}

// returnAndAwaitLoss starts the former owner, and waits until the owners have sealed the map.
func (f formerOwner) returnAndAwaitLoss() {
	f.start(f.node, f.member(f.node).disk)
	f.awaitLostKey(f.path, f.owners)
}

// wantUnreadable checks that the map stays unreadable for much longer than a leave would take.
func (f formerOwner) wantUnreadable() {
	f.t.Helper()
	for range 30 {
		time.Sleep(time.Second)
		if a := f.request(f.node, "GET", f.path+strict, ""); a.Status != http.StatusServiceUnavailable {
			f.t.Fatalf("the lost key reads %d %.80s, want 503", a.Status, a.Body)
		}
	}
}

// acceptLoss accepts the loss at node i, and waits until the leave ends and the old value returns.
func (f formerOwner) acceptLoss(i int) {
	f.t.Helper()
	f.awaitStatus(200, i, "POST", "/v1/cluster/accept-loss", "")
	f.awaitTransfers(f.node)
	f.await("the old value to be served", func() error {
		return errorUnless(bytes.Contains(f.request(f.node, "GET", f.path+strict, "").Body, []byte(f.oldValue)))
	})
}

// All owners lose a map, and its partition moves back to a former owner that still has an older
// state of it. That state must not be served before the loss is accepted.
func TestFormerOwnerDoesNotReplaceALostKey(t *testing.T) {
	for name, leave := range map[string]func(f formerOwner){
		"the repair precedes the leave": func(f formerOwner) {
			f.returnAndAwaitLoss()
			f.changeMember(f.node, "leave", f.newcomer)
		},
		"the repair requests the key from the pending node": func(f formerOwner) {
			f.changeMember(f.newcomer, "leave", f.newcomer)
			f.start(f.node, f.member(f.node).disk)
		},
		"a read error hides the old row during the leave": func(f formerOwner) {
			sector := []byte(f.oldValue[512:528])
			f.member(f.node).unreadable.Store(&sector)
			f.returnAndAwaitLoss()
			f.await("the old row to be set aside", func() error {
				health := f.request(f.node, "GET", "/v1/health", "").Body
				return errorUnless(bytes.Contains(health, []byte("The disk of")))
			})

			f.changeMember(f.node, "leave", f.newcomer)
			f.wantUnreadable()
			f.member(f.node).unreadable.Store(nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFormerOwner(t, func(f formerOwner) {
				leave(f)
				f.wantUnreadable()
				f.acceptLoss(f.node)
			})
		})
	}
}

// The request to accept a loss reaches a pending node long before it reaches one of the owners. The
// node must not be left with the loss that it inherits from that owner in the meantime.
func TestAcceptedLossIsNotInherited(t *testing.T) {
	withFormerOwner(t, func(f formerOwner) {
		f.returnAndAwaitLoss()
		f.changeMember(f.node, "leave", f.newcomer)
		f.wantUnreadable()

		at, slow := f.owners[0], f.owners[1]
		f.net.add(linkFaults{latency: 350 * time.Millisecond}, link{f.ip(at), f.ip(slow)})
		f.acceptLoss(at)
		f.net.heal()

		f.await("KeysLost to end", func() error {
			body := f.request(f.node, "GET", "/v1/health", "").Body
			return errorUnless(len(body) > 0 && !bytes.Contains(body, []byte("KeysLost")))
		})
	})
}

// A node that cannot read its log catches up and serves. A write that only the log holds returns
// when the error passes, unless the loss is accepted. Source: docs/runbooks/KeysLost.md.
func TestUnreadableLog(t *testing.T) {
	for name, isLasting := range map[string]bool{"passing": false, "lasting": true} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 3, func(c *Cluster) { testUnreadableLog(c, isLasting) }, fewPartitions)
		})
	}
}

func testUnreadableLog(c *Cluster, isLasting bool) {
	const all = "?consistency=all&sloppy=false"
	value := []byte("the only") // as long as badSector

	restartWith := func(files string, old, replacement []byte) {
		c.Kill(1)
		disk := c.members[1].disk
		(&run{Cluster: c}).rewriteFiles(disk, files, func(b []byte) []byte {
			return append([]byte{}, bytes.ReplaceAll(b, old, replacement)...)
		})
		c.start(1, disk)
	}

	awaitKeysLost := func(want bool) {
		c.await(fmt.Sprint("KeysLost to be ", want), func() error {
			body := c.request(1, "GET", "/v1/health", "").Body
			return errorUnless(len(body) > 0 && bytes.Contains(body, []byte("KeysLost")) == want)
		})
	}

	c.declare("counts", `{"conflicts":"counter"}`)
	c.Stop(2)
	c.Stop(3)
	c.awaitStatus(204, 1, "PUT", fixtureKeyPath+"?consistency=one", strings.Repeat(string(value), 2))
	time.Sleep(3 * time.Second) // The node records the position of its log.

	restartWith(".log", value, badSector)
	c.start(2, c.members[2].disk)
	c.start(3, c.members[3].disk)
	awaitKeysLost(true)
	c.await("n1 has caught up", c.checkNoTransfers)
	c.awaitStatus(404, 1, "GET", fixtureKeyPath+all, "")
	c.await("an increment to succeed", func() error {
		a := c.request(1, "POST", "/v1/buckets/counts/keys/k/add"+all, `{"delta":1}`, "Idempotency-Key", "1")
		return errorUnless(a.Status == http.StatusOK)
	})

	if isLasting {
		c.awaitStatus(200, 1, "POST", "/v1/cluster/accept-loss", "")
	} else {
		restartWith("unreadable-", badSector, value)
		c.await("the write to return", func() error {
			return errorUnless(bytes.HasPrefix(c.request(2, "GET", fixtureKeyPath+all, "").Body, value))
		})
	}
	awaitKeysLost(false)
}

// While no majority of the clocks agrees, a listing must not omit keys as expired. An export would
// lack them, and a bucket that seems empty can become linearizable, which discards its keys.
func TestListKeepsExpiredKeysWithoutClockMajority(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		c.awaitStatus(204, 1, "PUT", fixtureKeyPath+"?ttl=720h&consistency=all", "v")
		for i := 1; i <= 3; i++ {
			c.Stop(i)
			c.SetClock(i, time.Duration(i)*40*24*time.Hour)
		}

		for i := 1; i <= 3; i++ {
			c.start(i, c.members[i].disk)
		}

		c.rejoin()
		c.wantRejected(c.request(1, "GET", "/v1/buckets/b/keys", ""))
		c.wantRejected(c.request(1, "PUT", "/v1/buckets/b", declareLinearizable))

		for i := 1; i <= 3; i++ {
			c.SetClock(i, 0)
		}
		c.awaitStatus(200, 1, "GET", fixtureKeyPath+strict, "")
	})
}

// A restore cannot write a lost key before accept-loss. It must say so, also in a dry run, and must
// restore the other keys.
func TestRestoreSkipsALostKeyUntilTheLossIsAccepted(t *testing.T) {
	for _, mode := range []string{"map", "linearizable"} {
		t.Run(mode, func(t *testing.T) {
			skiptest.Slow(t)
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				settings := []string{fewPartitions, "STARLING_BACKUP_TARGETS=" + dir}
				s, stop := newSite(t, Options{Seed: 1, Nodes: 3, Settings: settings})
				defer stop()

				const lost, dropped = "/v1/buckets/b/keys/lost", "/v1/buckets/c/keys/k"
				owners := []int{1, 2, 3}
				s.declare("b", `{"conflicts":"`+mode+`"}`)
				s.awaitStatus(200, 1, "PATCH", lost, `{"f":"saved"}`)
				s.awaitStatus(204, 1, "PUT", dropped, "saved")
				s.runBackupJob(dir, admin.BackupRequest{Kind: admin.JobCreate})
				s.awaitStatus(204, 1, "DELETE", "/v1/buckets/c?confirm=c", "")
				s.destroyLatestEdit(lost, owners)
				s.awaitLostKey(lost, owners)

				restore := admin.BackupRequest{Kind: admin.JobRestore, Undelete: true}
				for _, restore.DryRun = range []bool{true, false} {
					job := s.runBackupJob(dir, restore)
					if job.Keys != 1 || job.Failed != 1 || !strings.Contains(job.Error, "accept-loss") ||
						!strings.Contains(fmt.Sprint(job.Notes), `"lost" of bucket b is in doubt`) {
						t.Errorf("the restore ended as %+v", job)
					}
				}
				s.awaitStatus(200, 1, "GET", dropped, "")

				s.awaitStatus(200, 1, "POST", "/v1/cluster/accept-loss", "")
				if job := s.runBackupJob(dir, restore); job.State != admin.JobDone {
					t.Errorf("after accept-loss, the restore ended as %+v", job)
				}
				s.awaitStatus(200, 1, "GET", lost, "")
			})
		})
	}
}
