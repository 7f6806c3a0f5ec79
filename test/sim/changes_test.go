package sim

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/internal/skiptest"
)

// These tests play the sequences of events that break simpler designs of a change feed. The tests
// in store/journal_test.go cover entries that commit out of order or are lost in a crash, and those
// in server/httpapi cover grants and proxies.

func TestFeedDeliversAWriteWhoseCoordinatorIsLost(t *testing.T) {
	withFeed(t, 3, func(c *Cluster) {
		r := c.takeCursor()
		c.split(3)
		c.putKey(1, "k", strict, "v")
		c.Kill(1)
		c.healAfterDeadlines()
		c.changeMember(3, "remove", 1)
		c.awaitStatus(404, 3, "GET", "/v1/buckets/b/keys/other"+strict, "") // n3 reaches n2 again.
		r.connect(3)
		r.wantEvents("k=v")
	}, withoutRepair...)
}

// A quorum of the other two owners does not show a write that only n3 has. Once it has been
// delivered, the write must survive the loss of n3.
func TestFeedReadsTheReplicaThatHasTheEntryAndWritesItBack(t *testing.T) {
	withFeed(t, 3, func(c *Cluster) {
		var keys []string
		for i := range 8 { // With several keys, some quorums leave out n3.
			keys = append(keys, fmt.Sprint("key-", i))
		}

		c.putKeys(len(keys), "v1")
		r := c.takeCursor()
		c.split(3)

		want := map[string]string{}
		for _, key := range keys {
			c.putKey(3, key, "?consistency=one", "v2")
			want[key] = "v2"
		}

		c.healAfterDeadlines()
		c.reconnect()
		r.connect(1)
		r.awaitValues(want)
		c.loseNode(1, 3)

		for _, key := range keys {
			if a := c.request(2, "GET", "/v1/buckets/b/keys/"+key+strict, ""); string(a.Body) != "v2" {
				c.t.Errorf("%s was delivered as v2, and now reads %d %s", key, a.Status, a.Body)
			}
		}

		if s := r.catchUp(); !maps.Equal(s.values, want) {
			c.t.Errorf("the reader has %v", s.events)
		}
	}, withoutRepair...)
}

// The reader passes the entry of n3 while only n3 has the write. Then n2 acknowledges the write and
// is lost before its journal is read, so no further entry needs to name the key.
func TestFeedDeliversAWriteThatIsAcknowledgedAfterItsEntryWasRead(t *testing.T) {
	withFeed(t, 4, func(c *Cluster) {
		key := c.keyOwnedBy(func(owners []int) bool { return !slices.Contains(owners, 4) })
		c.putKey(3, key, "?consistency=all", "v1")
		r := c.follow(4, "b", "since=now")
		r.catchUp()
		c.net.cut(link{ip(3), ip(1)}, link{ip(3), ip(2)})
		status := make(chan int, 1)
		go func() { status <- c.request(3, "PUT", "/v1/buckets/b/keys/"+key+strict, "v2").Status }()
		r.awaitValues(map[string]string{key: "v2"})
		r.stop()
		if len(status) > 0 {
			c.t.Fatalf("the write returned %d before it could reach n2", <-status)
		}

		c.net.add(linkFaults{cut: -1}, link{ip(3), ip(2)})
		if got := <-status; got != http.StatusNoContent {
			c.t.Fatalf("the write returned %d", got)
		}

		c.Kill(2)
		c.healAfterDeadlines()
		c.changeMember(4, "remove", 2)
		c.awaitTransfers(4)
		r.connect(4)
		if s := r.catchUp(); s.values[key] != "v2" {
			c.t.Errorf("the reader has %q", s.events)
		}
	}, withoutRepair...)
}

func TestFeedDoesNotGoBackAfterTheSourceOfAWriteIsWiped(t *testing.T) {
	withFeed(t, 3, func(c *Cluster) {
		c.putKey(3, "k", "?consistency=all", "v1")
		r := c.takeCursor()
		c.split(3)
		c.putKey(3, "k", "?consistency=one", "v2")
		c.healAfterDeadlines()
		c.reconnect()
		r.connect(1)
		r.awaitValues(map[string]string{"k": "v2"})
		c.Kill(3)
		c.Wipe(3)
		c.Start(3, "STARLING_REPLACE=n3")
		c.awaitTransfers(1)
		if a := c.request(2, "GET", "/v1/buckets/b/keys/k"+strict, ""); string(a.Body) != "v2" {
			c.t.Errorf("the key was delivered as v2, and now reads %d %s", a.Status, a.Body)
		}
		if s := r.catchUp(); !slices.Equal(slices.Compact(s.events), []string{"k=v2"}) {
			c.t.Errorf("the reader has %q", r.read().events)
		}
	}, withoutRepair...)
}

// A node is away for longer than the journal is kept. It holds a write in its own replica and
// another in a hint, and the clocks are an hour apart when it returns.
func TestFeedDeliversLateWritesWhateverTheClocks(t *testing.T) {
	withFeed(t, 5, func(c *Cluster) {
		c.declare("b", `{"changes":"20s"}`)
		owned := c.keyOwnedBy(func(owners []int) bool { return slices.Contains(owners, 5) })
		hinted := c.keyOwnedBy(func(owners []int) bool { return !slices.Contains(owners, 5) })
		r := c.follow(1, "b", "since=now")
		c.SetClock(5, -time.Hour)
		c.SetClock(2, time.Hour)
		c.split(5)
		c.putKey(5, owned, "?consistency=one", "owned")
		c.putKey(5, hinted, "?consistency=any", "hinted")
		c.Stop(5)
		c.healAfterDeadlines()

		for i := range 6 {
			c.putKey(1, "busy", strict, fmt.Sprint(i))
			time.Sleep(sized(time.Minute, 24*time.Hour) / 6)
		}

		if s := r.catchUp(); !slices.Equal(s.checkpoint.Unreachable, []string{"n5"}) {
			c.t.Errorf("the checkpoint is %+v, want n5 to be unreachable", s.checkpoint)
		}

		c.Start(5)
		r.awaitValues(map[string]string{owned: "owned", hinted: "hinted", "busy": "5"})
	}, "STARLING_ANTIENTROPY_ENABLED=false")
}

func TestFeedDoesNotReplayKeysThatMove(t *testing.T) {
	skiptest.Slow(t)

	withFeed(t, 4, func(c *Cluster) {
		c.putKeys(sized(1000, 1_000_000), "idle")
		r := c.follow(1, "b", "since=now")

		// The new node receives writes before its transfer starts, so it compares its keys instead
		// of copying whole partitions.
		c.Join("STARLING_TRANSFER_BYTES_PER_SECOND=" + sized("64KiB", "64MiB"))
		c.awaitStatus(200, 5, "PUT", "/v1/node/pace", `{"bytes_per_second":0,"seconds":5}`)

		for i := range 100 {
			c.awaitStatus(204, 1, "PUT", fmt.Sprint("/v1/buckets/other/keys/", i), "v")
		}

		c.await("n5 to be ready", c.member(5).node.Ready)
		c.awaitTransfers(1)
		r.wantEvents()

		c.Kill(4)
		c.Wipe(4)
		c.Start(4, "STARLING_REPLACE=n4")
		c.awaitTransfers(1)
		r.wantEvents()

		c.changeMember(1, "leave", 2)
		c.changeMember(1, "leave", 3)
		<-c.member(2).done
		<-c.member(3).done
		r.wantEvents()

		c.putKey(1, "new", strict, "v")
		r.wantEvents("new=v")
	}, cacheForManyKeys())
}

// A new node must journal the versions that it copies unless all owners have them. Here either only
// n3 has the keys, or only n2 lacks them and is down during the transfer.
func TestFeedJournalsTransferredKeysThatAnOwnerLacks(t *testing.T) {
	for _, isOwnerDown := range []bool{false, true} {
		withFeed(t, 3, func(c *Cluster) {
			isolated, query := 3, "?consistency=one"
			if isOwnerDown {
				isolated, query = 2, strict
			}

			c.split(isolated)
			for i := range 40 {
				c.putKey(3, fmt.Sprint("old-", i), query, "v")
			}

			c.healAfterDeadlines()
			c.reconnect()
			r := c.takeCursor()
			if isOwnerDown {
				c.Stop(2)
			}

			c.Add()
			r.connect(1)
			var copied []string
			for i := range 40 {
				var doc admin.Explanation
				if err := c.getJSON(1, fmt.Sprint("/v1/explain/b/old-", i), &doc); err != nil {
					c.t.Fatal(err)
				}
				if slices.ContainsFunc(doc.Replicas, func(r admin.ExplainedReplica) bool {
					return r.Node == "n4" && r.Role == "owner" && r.Hash != ""
				}) {
					copied = append(copied, fmt.Sprint("old-", i))
				}
			}

			r.await(fmt.Sprint("the copied keys ", copied), func(s feedState) bool {
				return len(copied) > 0 &&
					!slices.ContainsFunc(copied, func(key string) bool { return s.values[key] == "" })
			})
		}, withoutRepair...)
	}
}

// awaitKeyPurged waits until no replica stores a key of bucket b.
func (c *Cluster) awaitKeyPurged(key string) {
	c.t.Helper()
	c.await("the tombstone to be purged", func() error {
		var doc admin.Explanation
		err := c.getJSON(1, "/v1/explain/b/"+key, &doc)
		if err != nil ||
			!slices.ContainsFunc(doc.Replicas, func(r admin.ExplainedReplica) bool { return r.Hash != "" }) {
			return err
		}
		return fmt.Errorf("%+v", doc)
	})
}

// No remaining journal or replica records the delete, so the cursor must expire.
func TestFeedExpiresIfAllOwnersOfAPurgedKeyAreReplaced(t *testing.T) {
	withFeed(t, 3, func(c *Cluster) {
		replace := func(i int) {
			c.Kill(i)
			c.Wipe(i)
			c.Start(i, fmt.Sprint("STARLING_REPLACE=n", i))
			c.awaitTransfers(i)
		}

		c.putKey(1, "k", "?consistency=all", "v")
		r := c.takeCursor()
		c.awaitStatus(204, 1, "DELETE", "/v1/buckets/b/keys/k?consistency=all", "")
		c.awaitKeyPurged("k")

		for i := 3; i >= 1; i-- {
			replace(i)
		}

		r.connect(2)
		r.wantEnd(410, "was removed")
	}, "STARLING_TOMBSTONES_MIN_AGE=0")
}

// The cursor has no position for any of the key's owners, because they joined after it was issued.
func TestFeedExpiresIfOwnersThatJoinedLaterAreLost(t *testing.T) {
	skiptest.Slow(t)

	withFeed(t, 3, func(c *Cluster) {
		r := c.takeCursor()
		for range 3 {
			c.Add()
		}

		c.awaitTransfers(1)
		key := c.keyOwnedBy(func(owners []int) bool { return slices.Min(owners) > 3 })
		c.putKey(1, key, "?consistency=all", "v")
		c.awaitStatus(204, 1, "DELETE", "/v1/buckets/b/keys/"+key+"?consistency=all", "")
		c.awaitKeyPurged(key)

		for lost := 4; lost <= 6; lost++ {
			c.loseNode(1, lost)
		}

		r.connect(2)
		r.wantEnd(410, "joined and been removed")
	}, "STARLING_TOMBSTONES_MIN_AGE=0", "STARLING_PARTITIONS=128")
}

func TestFeedReportsPurgedKeysOrExpires(t *testing.T) {
	skiptest.Slow(t)

	withFeed(t, 5, func(c *Cluster) {
		c.putKey(1, "k", "?consistency=all", "v")
		first, second := c.takeCursor(), c.takeCursor()
		c.awaitStatus(204, 1, "DELETE", "/v1/buckets/b/keys/k?consistency=all", "")
		c.awaitKeyPurged("k")
		c.loseNode(1, 5)
		first.connect(2)
		first.wantEvents("k")

		first.stop()
		c.loseNode(1, 4)
		second.connect(2)
		second.wantEnd(410, "was removed before its journal had been read")

		// The cursor has never seen the members that are lost next.
		first.connect(2)
		first.catchUp()
		first.catchUp()
		first.stop()

		for lost := 6; lost <= 7; lost++ {
			c.Add()
			c.loseNode(1, lost)
		}

		first.connect(3)
		first.wantEnd(410, "joined and been removed")
	}, "STARLING_TOMBSTONES_MIN_AGE=0")
}

// A reader has no backlog, but a write that it has received may have been only on the two lost
// nodes.
func TestFeedExpiresIfASecondNodeIsLostBeforeTheFirstIsReplaced(t *testing.T) {
	withFeed(t, 5, func(c *Cluster) {
		c.putKeys(100, "v")
		r := c.follow(1, "b", "since=now")
		for i := 1; i <= 5; i++ {
			c.awaitStatus(200, i, "PUT", "/v1/node/pace", `{"bytes_per_second":0}`)
		}

		c.Kill(5)
		c.changeMember(1, "remove", 5)
		r.catchUp()
		r.catchUp()
		c.Kill(4)
		c.changeMember(1, "remove", 4)
		r.wantEnd(410, "n4 was removed")
	})
}

func TestFeedCountsALostLogAsALostJournal(t *testing.T) {
	withFeed(t, 3, func(c *Cluster) {
		connected := c.follow(1, "b", "since=now")
		away := c.takeCursor()
		for i := 2; i <= 3; i++ {
			c.putKey(1, "k", "?consistency=all", fmt.Sprint(i))
			connected.catchUp()
			c.Kill(i)

			disk := c.member(i).disk
			names, _ := disk.List(dataDir)
			for _, name := range slices.DeleteFunc(names, func(name string) bool {
				return !strings.HasSuffix(name, ".log")
			}) {
				_ = disk.Remove(disk.PathJoin(dataDir, name))
			}

			c.Start(i)
			c.reconnect()
			c.awaitTransfers(1)
			connected.catchUp()
		}

		connected.catchUp()
		away.connect(1)
		away.wantEnd(410, "lost its write-ahead log")
	})
}

func TestFeedReportsExpiry(t *testing.T) {
	skiptest.Slow(t)

	for _, mode := range []string{"siblings", "linearizable", "redis", "map"} {
		withCluster(t, 3, func(c *Cluster) {
			const value = `{"a":1}`
			c.declare("b", fmt.Sprintf(`{"conflicts":%q}`, mode))
			lasting := sized(200, 100_000)
			want := c.putKeys(lasting, value)
			c.putKey(1, "older", "?ttl=20s", value)
			c.declare("b", fmt.Sprintf(`{"conflicts":%q,"changes":"1h"}`, mode))

			r := c.follow(2, "b", "")
			c.putKey(1, "lease", "?ttl=20s", value)
			c.putKey(1, "renewed", "?ttl=20s", value)
			expiry := time.Now().Add(20 * time.Second)
			if s := r.catchUp(); s.values["older"] == "" || s.values["lease"] == "" {
				c.t.Fatalf("%s: the reader has %d keys", mode, len(s.values))
			}

			c.putKey(1, "renewed", "?ttl=1h", value)
			want["renewed"] = value
			s := r.awaitValues(want)
			if time.Since(expiry) > 5*time.Second || time.Since(expiry) < 0 || slices.Contains(s.events, "renewed") {
				c.t.Errorf("%s: %v after the expiry, the last events are %q",
					mode, time.Since(expiry), s.events[lasting:])
			}
		}, fewPartitions, cacheForManyKeys(), "STARLING_TOMBSTONES_MIN_AGE=0")
	}
}

// A shop sends a reminder for an abandoned cart, but none after a checkout (compare
// scylladb/scylladb#11523).
func TestFeedDistinguishesExpiryFromDeletion(t *testing.T) {
	large := fmt.Sprintf(`{"a":%q}`, strings.Repeat("x", 2000))
	for mode, value := range map[string]string{
		"siblings": large, "lww": large, "linearizable": large, "map": large, "redis": "1",
	} {
		withCluster(t, 3, func(c *Cluster) {
			c.declare("b", fmt.Sprintf(`{"conflicts":%q,"changes":"1h"}`, mode))
			prompt, late := c.follow(2, "b", ""), c.takeCursor()
			c.putKey(1, "bought", "?ttl=5s", value)
			c.putKey(1, "left", "?ttl=5s", value)
			prompt.awaitValues(map[string]string{"bought": value, "left": value})

			c.awaitStatus(204, 1, "DELETE", "/v1/buckets/b/keys/bought", "")
			prompt.awaitValues(map[string]string{})
			late.connect(3)

			for _, r := range []*feedReader{prompt, late} {
				got := slices.Compact(slices.Clone(r.catchUp().expired))
				if !slices.Equal(got, []string{"left"}) {
					c.t.Errorf("%s: the expired keys are %q", mode, got)
				}
			}
		}, fewPartitions)
	}
}

func TestFeedCursorExpiresWithItsFeed(t *testing.T) {
	var foreign string
	synctest.Test(t, func(t *testing.T) { // Unlike withCluster, this gives the cluster a random ID.
		c := New(t, Options{Nodes: 1})
		defer c.StopAll()
		c.declare("b", `{"changes":"1h"}`)
		foreign = c.takeCursor().read().checkpoint.Cursor
	})

	withFeed(t, 3, func(c *Cluster) {
		c.follow(1, "b", "since="+foreign).wantEnd(410, "another cluster")
		for _, changes := range [][]string{
			{"", `{"changes":"1h"}`},
			{`{}`, `{"changes":"1h"}`},
			{`{"changes":"1h","conflicts":"lww"}`},
		} {
			connected := c.follow(2, "b", "since=now")
			away := c.takeCursor()
			for _, properties := range changes {
				if properties == "" {
					c.drop(1, "b")
				} else {
					c.declare("b", properties)
				}
			}
			connected.wantEnd(410, "bucket b")

			away.connect(3)
			away.wantEnd(410, "has restarted")
		}

		r := c.takeCursor()
		c.declare("b", `{"changes":"5s","conflicts":"lww"}`)
		time.Sleep(20 * time.Second)
		r.connect(2)
		r.wantEvents() // Neither another retention time nor a quiet bucket expires a cursor.

		r.stop()
		c.putKey(1, "k", strict, "v")
		time.Sleep(10 * time.Second)
		r.connect(2)
		r.wantEnd(410, "no longer reaches back")
	})
}

func TestFeedReportsPrefixDeleteAndRestoreToANarrowerReader(t *testing.T) {
	dir := t.TempDir()
	withFeed(t, 3, func(c *Cluster) {
		cl, err := client.New(client.Options{Endpoints: []string{c.URL(1)}, HTTPClient: c.Client(), DisableRing: true})
		if err != nil {
			c.t.Fatal(err)
		}
		defer cl.Close()

		runJob := func(req admin.BackupRequest) {
			c.t.Helper()
			job, err := admin.New(cl).StartBackupJob(c.t.Context(), req)
			if err == nil {
				*job, err = admin.New(cl).AwaitBackupJob(c.t.Context(), *job, func(admin.BackupJob) {})
			}
			if err != nil || job.State != admin.JobDone {
				c.t.Fatalf("the job ended as %+v, %v, want it to be done", job, err)
			}
		}

		c.putKeys(20, "v")
		r := c.follow(2, "b", "prefix=key-19")
		runJob(admin.BackupRequest{Kind: admin.JobCreate, Target: dir})
		r.wantEvents("key-19=v")
		if _, err := cl.DeletePrefix(c.t.Context(), "b", "key-", nil); err != nil {
			c.t.Fatal(err)
		}
		r.wantEvents("key-19=v", "key-19")

		runJob(admin.BackupRequest{Kind: admin.JobRestore, Target: dir, Undelete: true})
		r.wantEvents("key-19=v", "key-19", "key-19=v")
	}, "STARLING_BACKUP_TARGETS="+dir)
}

func TestFeedStartsOnlyOnceAllMembersKnowAboutIt(t *testing.T) {
	withCluster(t, 3, func(c *Cluster) {
		c.split(3)
		c.declare("b", `{"changes":"1h"}`)
		c.follow(1, "b", "since=now").wantEnd(503, "cannot reach n3")
		c.reconnect()
		c.putKey(3, "past", "?consistency=all", "v")
		time.Sleep(15 * time.Second)

		// From now on, a reader can start while one member is unreachable.
		c.split(3)
		r := c.follow(1, "b", "since=now")
		c.putKey(3, "k", "?consistency=one", "v")
		r.wantEvents()

		c.healAfterDeadlines()
		c.reconnect()
		r.awaitValues(map[string]string{"k": "v"})
		r.wantEvents("k=v")
	}, append([]string{fewPartitions}, withoutRepair...)...)
}

func TestFeedEndsAtANodeThatIsCutOff(t *testing.T) {
	withFeed(t, 3, func(c *Cluster) {
		r := c.follow(3, "b", "since=now")
		c.split(3)
		cutAt := time.Now()
		c.putKey(1, "k", strict, "v")
		r.wantEnd(503, "cannot reach 2 of the 3 members")
		if s := r.read(); len(s.checkpoint.Unreachable) != 2 || s.checkpoint.Through.After(cutAt) {
			c.t.Errorf("the last checkpoint is %+v", s.checkpoint)
		}

		r.connect(3)
		r.wantEnd(503, "try another node")
		r.connect(1)
		r.wantEvents("k=v")
	})
}

// wantGauge checks that a metric of node i is between low and high, inclusive.
func (c *Cluster) wantGauge(i int, name string, low, high float64) {
	c.t.Helper()
	if got, err := strconv.ParseFloat(c.counter(i, name), 64); err != nil || got < low || got > high {
		c.t.Errorf("%s of n%d is %v (error: %v), want %v to %v", name, i, got, err, low, high)
	}
}

func TestFeedReportsTheSizeOfItsJournal(t *testing.T) {
	withFeed(t, 1, func(c *Cluster) {
		const size = `starling_store_journal_bytes{of="largest"}`
		c.wantGauge(1, size, 0, 0)
		c.putKeys(100, "v")
		c.wantGauge(1, size, 100*30+690, 100*40+690) // The bucket names and keys of the entries take 690 bytes.
		c.declare("b", `{"changes":"5s"}`)
		time.Sleep(20 * time.Second)
		c.wantGauge(1, size, 0, 0)
	})
}

func TestFeedWaitsForAKeyWithoutAQuorum(t *testing.T) {
	withFeed(t, 5, func(c *Cluster) {
		key := c.keyOwnedBy(func(owners []int) bool { return slices.Contains(owners, 4) && slices.Contains(owners, 5) })
		r := c.takeCursor()
		c.putKey(1, key, "?consistency=all", "v")
		c.Stop(4)
		c.Stop(5)
		r.connect(1)
		r.await("the key to be reported", func(s feedState) bool {
			return strings.Contains(s.checkpoint.Blocked, key) && s.checkpoint.LagSeconds > 10
		})

		lag := float64(r.read().checkpoint.LagSeconds)
		c.wantGauge(1, "starling_changes_lag_seconds", lag-1, lag+1)
		r.connect(2) // The cursor has not passed the key.
		c.Start(4)
		r.wantEvents(key + "=v")
		c.wantGauge(2, "starling_changes_lag_seconds", 0, 0)
	}, withoutRepair...)
}

func TestFeedSnapshotResumesInTheMiddle(t *testing.T) {
	withFeed(t, 3, func(c *Cluster) {
		want := c.putKeys(1200, "v")
		// Only n1 has this delete. If the reader omits the key, the delete must survive the loss of
		// n1.
		c.split(1)
		c.awaitStatus(204, 1, "DELETE", "/v1/buckets/b/keys/key-7?consistency=one", "")
		delete(want, "key-7")
		c.healAfterDeadlines()
		c.reconnect()

		r := c.newFeedReader("b", "")
		r.stopAfter = 100
		r.connect(1)
		s := r.await("the first part", func(s feedState) bool { return s.status != 0 })
		if !s.checkpoint.InSnapshot || !s.checkpoint.Through.IsZero() {
			c.t.Fatalf("the reader stopped at %+v with %d: %s", s.checkpoint, s.status, s.detail)
		}

		c.putKey(1, "key-0", strict, "changed")
		c.awaitStatus(204, 1, "DELETE", "/v1/buckets/b/keys/key-1"+strict, "")
		want["key-0"] = "changed"
		delete(want, "key-1")
		r.stop()
		r.stopAfter = 0
		r.connect(1)
		if s := r.catchUp(); !maps.Equal(s.values, want) || len(s.events) > len(want)+10 {
			c.t.Errorf("the reader has %d keys from %d events, want %d with few duplicates",
				len(s.values), len(s.events), len(want))
		}

		c.loseNode(2, 1)
		c.awaitStatus(404, 2, "GET", "/v1/buckets/b/keys/key-7"+strict, "")
	}, withoutRepair...)
}

func TestFeedBoundsBatchesAndStreams(t *testing.T) {
	withFeed(t, 1, func(c *Cluster) {
		r := c.takeCursor()
		want := c.putKeys(20, strings.Repeat("v", 100<<10))
		r.connect(1)
		if s := r.awaitValues(want); s.batch > 2 {
			c.t.Errorf("a batch had %d values of 100 KiB", s.batch)
		}

		for range 63 {
			c.follow(1, "b", "since=now")
		}
		c.follow(1, "b", "since=now").wantEnd(503, "limit of 64")
	})
}
