package e2e

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/internal/waittest"
	"starling/test/sim"
)

// wantSummary checks the counts of a restore, and that they cover every key.
func wantSummary(t *testing.T, j admin.BackupJob, want string) {
	t.Helper()
	got := fmt.Sprintf("%d restored, %d merged, %d equal, %d kept, %d left deleted, %d expired, %d failed",
		j.Keys, j.Merged, j.Equal, j.Kept, j.LeftDeleted, j.Expired, j.Failed)
	if got != want || j.Failed != j.Unrestored() {
		t.Errorf("of %d keys: got %s, want %s", j.TotalKeys, got, want)
	}
}

func TestRestoreMergesOnlyIntoOtherBuckets(t *testing.T) {
	dir := t.TempDir()
	settings := backupSettings(dir, "STARLING_TOMBSTONES_MIN_AGE=20s", "STARLING_ANTIENTROPY_INTERVAL=2s")
	simulate(t, 1, settings, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		old := newOperator(t, c.sim.Cluster, 1, dir)
		all := admin.BackupRequest{}

		declare := func(o *operator) {
			for _, mode := range []string{"counter", "map", "linearizable"} {
				o.mustSucceed(o.CreateBucket(ctx, mode, client.BucketProperties{Conflicts: mode}))
			}
		}

		declare(old)
		for _, key := range []string{"hit", "reset", "untouched"} {
			old.mustSucceed(old.Add(ctx, "counter", key, 1000, nil))
		}

		old.mustSucceed(old.Patch(ctx, "map", "k", client.AddToSet("/set", 1), client.Increment("/count", 1000)))
		old.put("linearizable", "k", "old", "")
		old.mustSucceed(old.Put(ctx, "brief", "k", []byte("v"), &client.PutOptions{TTL: 2 * time.Second}))
		old.job(admin.JobCreate, all)
		waittest.Eventually(t, "the value expires", func() bool { return len(old.contents("brief", dataOf)) == 0 })

		old.mustSucceed(old.Add(ctx, "counter", "hit", 5, nil))
		wantSummary(t, old.job(admin.JobRestore, all),
			"0 restored, 0 merged, 4 equal, 1 kept, 0 left deleted, 1 expired, 0 failed")
		old.wantContents("counter", "hit:1005 reset:1000 untouched:1000")

		other := sim.New(t, sim.Options{Nodes: 2, Settings: append(settings, "STARLING_REPLICAS=2")})
		defer other.StopAll()

		fresh := newOperator(t, other, 2, dir)
		declare(fresh)
		fresh.mustSucceed(fresh.Add(ctx, "counter", "hit", 1, nil))
		fresh.mustSucceed(fresh.Patch(ctx, "map", "k", client.AddToSet("/set", 2), client.Increment("/count", 1)))
		fresh.put("linearizable", "k", "new", "")

		for _, r := range []admin.BackupRequest{{DryRun: true}, all} {
			wantSummary(t, fresh.job(admin.JobRestore, r),
				"2 restored, 2 merged, 0 equal, 1 kept, 0 left deleted, 1 expired, 0 failed")
		}

		fresh.mustSucceed(fresh.Delete(ctx, "counter", "reset", nil))
		fresh.mustSucceed(fresh.Add(ctx, "counter", "reset", 1, nil))
		wantSummary(t, fresh.job(admin.JobRestore, all),
			"0 restored, 0 merged, 4 equal, 1 kept, 0 left deleted, 1 expired, 0 failed")
		fresh.wantContents("counter", "hit:1001 reset:1 untouched:1000")
		wantTyped(t, fresh.Client, "map", "k",
			`{"value":{"count":1001,"set":[1,2]},"sets":["/set"],"counters":["/count"]}`)
		fresh.wantContents("linearizable", "k:new")

		fresh.mustSucceed(fresh.CreateBucket(ctx, "full", client.BucketProperties{Conflicts: "counter"}))
		fresh.mustSucceed(fresh.Add(ctx, "full", "hit", math.MaxInt64, nil))
		intoFull := admin.BackupRequest{Buckets: []string{"counter=full"}}
		job, err := fresh.try(admin.JobRestore, intoFull, func(admin.BackupJob) {})
		if err == nil || !strings.Contains(fmt.Sprint(job.Notes), `"hit" of bucket full keeps its value`) {
			t.Errorf("with an overflow: %+v, %v", job, err)
		}
		wantSummary(t, job, "2 restored, 0 merged, 0 equal, 0 kept, 0 left deleted, 0 expired, 1 failed")
		fresh.wantContents("full", "hit:9223372036854775807 reset:1000 untouched:1000")

		intoFull.Overwrite = true
		fresh.job(admin.JobRestore, intoFull)
		fresh.wantContents("full", "hit:1000 reset:1000 untouched:1000")

		// A dropped bucket is another bucket.
		old.mustSucceed(old.admin.DropBucket(ctx, "counter"))
		wantSummary(t, old.job(admin.JobRestore, all),
			"0 restored, 0 merged, 2 equal, 0 kept, 3 left deleted, 1 expired, 0 failed")

		declare(old)
		old.mustSucceed(old.Add(ctx, "counter", "hit", 1, nil))
		old.job(admin.JobRestore, admin.BackupRequest{Buckets: []string{"counter"}})
		old.wantContents("counter", "hit:1001 reset:1000 untouched:1000")

		parts, _ := filepath.Glob(filepath.Join(dir, "parts", "*.part"))
		old.mustSucceed(nil, os.Truncate(parts[0], 10))
		if job, err := fresh.try(admin.JobRestore, all, func(admin.BackupJob) {}); err == nil ||
			job.Failed == 0 || job.Failed != job.Unrestored() {
			t.Errorf("with a damaged file: %+v, %v", job, err)
		}
	})
}

// Clients increment every counter while a restore is canceled, and two more then run at once and
// lose a node.
func TestRestoreMergesOnceUnderTraffic(t *testing.T) {
	const keys = 160
	dir := t.TempDir()
	simulate(t, 3, backupSettings(dir, "STARLING_BACKUP_BYTES_PER_SECOND=64KiB"), func(t *testing.T, c *cluster) {
		ctx := t.Context()
		o := newOperator(t, c.sim.Cluster, 3, dir)
		for _, name := range []string{"old", "new"} {
			o.mustSucceed(o.CreateBucket(ctx, name, client.BucketProperties{Conflicts: "counter"}))
		}

		for i := range keys {
			o.mustSucceed(o.Add(ctx, "old", strconv.Itoa(i), 1000, nil))
		}

		o.job(admin.JobCreate, admin.BackupRequest{})

		const rounds = 3
		var work sync.WaitGroup
		work.Go(func() {
			for i := range rounds * keys {
				if _, err := o.Add(ctx, "new", strconv.Itoa(i%keys), 1, nil); err != nil {
					t.Error(err)
				}
				time.Sleep(12 * time.Millisecond)
			}
		})

		request := admin.BackupRequest{Buckets: []string{"old=new"}}
		job, _ := o.try(admin.JobRestore, request, func(j admin.BackupJob) {
			if j.Keys+j.Merged > 0 {
				o.mustSucceed(o.admin.CancelBackupJob(ctx, j.ID))
			}
		})
		if job.State != admin.JobCanceled || job.Failed == 0 || job.Failed == keys {
			t.Errorf("want a restore that was canceled halfway: %+v", job)
		}

		for node := range 2 {
			cl := c.dial(node + 1)
			through := &operator{cl, admin.New(cl), t, dir}
			work.Go(func() {
				job, err := through.try(admin.JobRestore, request, func(admin.BackupJob) {})
				if err != nil || job.Failed > 0 {
					t.Errorf("the concurrent restore returned %+v, %v, want no failed keys", job, err)
				}
			})
		}

		c.sim.Kill(3)
		work.Wait()
		c.sim.Start(3)
		wantSummary(t, o.job(admin.JobRestore, request),
			fmt.Sprintf("0 restored, 0 merged, %d equal, 0 kept, 0 left deleted, 0 expired, 0 failed", keys))
		if got := fmt.Sprint(o.contents("new", dataOf)); strings.Count(got, fmt.Sprint(":", 1000+rounds)) != keys {
			t.Errorf("want %d everywhere: %s", 1000+rounds, got)
		}
	})
}

// A cluster that replaces a lost cluster must issue higher fencing numbers before any restore,
// because applications may reach it first.
func TestFencingNumbersGrowInANewerCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2027, time.January, 1, 0, 0, 0, 0, time.UTC)))
		// lastFence runs a new cluster with the given linearizable buckets, each of which starts an
		// epoch.
		lastFence := func(buckets ...string) uint64 {
			c := sim.New(t, sim.Options{Nodes: 3, Settings: []string{"STARLING_PARTITIONS=16"}})
			defer c.StopAll()

			o := newOperator(t, c, 1, "")
			for _, name := range buckets {
				o.mustSucceed(o.CreateBucket(t.Context(), name, client.BucketProperties{Conflicts: "linearizable"}))
			}

			lease, err := o.Lock(t.Context(), "locks", "k", nil)
			noError(t, err)
			noError(t, lease.Unlock(t.Context()))
			return lease.Fence
		}

		old := lastFence("a", "b", "locks")
		time.Sleep(time.Minute)
		if next := lastFence("locks"); next <= old {
			t.Errorf("the fencing number went from %d to %d", old, next)
		}
	})
}

// Virtual time starts in the year 2000, so both clusters start at epoch 0, like a cluster that is
// created with a wrong clock. A lease that is taken before the restore is then kept and reported,
// and the next holder must outrank the old cluster's.
func TestFencingNumbersGrowIfTrafficCameFirst(t *testing.T) {
	dir := t.TempDir()
	simulate(t, 1, backupSettings(dir), func(t *testing.T, c *cluster) {
		ctx := t.Context()
		old := newOperator(t, c.sim.Cluster, 1, dir)
		lockAndUnlock := func(o *operator, whileHeld func()) uint64 {
			lease, err := o.Lock(ctx, "locks", "k", nil)
			noError(t, err)
			whileHeld()
			noError(t, lease.Unlock(ctx))
			return lease.Fence
		}

		for _, name := range []string{"a", "b", "locks"} { // Each of them starts an epoch.
			old.mustSucceed(old.CreateBucket(ctx, name, client.BucketProperties{Conflicts: "linearizable"}))
		}

		last := lockAndUnlock(old, func() { old.job(admin.JobCreate, admin.BackupRequest{}) })

		other := sim.New(t, sim.Options{Nodes: 1, Settings: backupSettings(dir)})
		defer other.StopAll()

		fresh := newOperator(t, other, 1, dir)
		fresh.mustSucceed(fresh.CreateBucket(ctx, "locks", client.BucketProperties{Conflicts: "linearizable"}))
		restoreAndWantLeases := func(want int) {
			job := fresh.job(admin.JobRestore, admin.BackupRequest{})
			wantSummary(t, job, "0 restored, 0 merged, 0 equal, 1 kept, 0 left deleted, 0 expired, 0 failed")
			notes := fmt.Sprint(job.Notes)
			if strings.Count(notes, "was acquired before the restore") != want ||
				strings.Contains(notes, "could not be checked") {
				t.Errorf("want notes about %d leases, got %s", want, notes)
			}
		}

		fresh.put("locks", "not a lease", "v", "")
		unsaved, err := fresh.Lock(ctx, "locks", "not in the backup", nil)
		noError(t, err)
		lockAndUnlock(fresh, func() { restoreAndWantLeases(2) })
		noError(t, unsaved.Unlock(ctx))
		if next := lockAndUnlock(fresh, func() { restoreAndWantLeases(0) }); next <= last {
			t.Errorf("the fencing number went from %d to %d", last, next)
		}
	})
}

// Leases are short-lived, so operators leave their bucket out of backups and declare it again.
func TestFencingNumbersGrowIfTheBackupHasNoLeases(t *testing.T) {
	dir := t.TempDir()
	simulate(t, 1, backupSettings(dir), func(t *testing.T, c *cluster) {
		ctx := t.Context()
		old := newOperator(t, c.sim.Cluster, 1, dir)
		firstFence := func(o *operator) uint64 {
			o.mustSucceed(o.CreateBucket(ctx, "locks", client.BucketProperties{Conflicts: "linearizable"}))
			lease, err := o.Lock(ctx, "locks", "k", nil)
			noError(t, err)
			noError(t, lease.Unlock(ctx))
			return lease.Fence
		}

		last := firstFence(old)
		old.put("orders", "k", "v", "")
		old.job(admin.JobCreate, admin.BackupRequest{Buckets: []string{"orders"}})

		other := sim.New(t, sim.Options{Nodes: 1, Settings: backupSettings(dir)})
		defer other.StopAll()

		fresh := newOperator(t, other, 1, dir)
		fresh.job(admin.JobRestore, admin.BackupRequest{})
		if next := firstFence(fresh); next <= last {
			t.Errorf("the fencing number went from %d to %d", last, next)
		}
	})
}

func TestUsersSurviveTheLossOfTheCluster(t *testing.T) {
	t.Parallel()
	s := newShell(t)
	addr := fmt.Sprint("127.0.0.1:", freeBase(t)+10)
	s.env = append(s.env, "STARLING_ENDPOINT="+addr, "STARLING_HTTP="+addr,
		"STARLING_RPC=127.0.0.1:0", "STARLING_GOSSIP=127.0.0.1:0",
		"STARLING_PARTITIONS=4", "STARLING_REPLICAS=1", "STARLING_PASSWORD="+password,
		"STARLING_CERTS_DIR=certs/admin", "STARLING_BACKUP_TARGETS="+s.dir+"/backups")

	s.want(
		0,
		"starling cert ca; starling cert node n1; starling cert client stolen; "+
			"mkdir -p backups/plain backups/encrypted; echo none >key; chmod 600 key",
	)

	serve := func(data string) (stop func()) {
		_, stop = s.start(data+".log", "starling serve --certs-dir certs/n1 --backup-key-file key --data-dir "+data)
		s.until("starling bucket create carts")
		return stop
	}

	stop := serve("old")
	s.want(0, `starling put carts ada apples
		for user in shop nightly stolen fired; do starling user create $user; starling token create $user >$user; done
		starling user grant shop read,write carts; echo "$STARLING_PASSWORD" | starling user password shop
		starling user grant nightly backup; starling cert revoke stolen`)

	const nightly, plain, encrypted = "starling --token-file nightly ", " $PWD/backups/plain", " $PWD/backups/encrypted"
	s.want(0, nightly+"backup create"+plain)
	s.want(0,
		"printf '%064d\\nnone\\n' 1 >key; "+nightly+"backup create"+encrypted+"; "+
			nightly+"backup ls"+encrypted+"; "+nightly+"backup show"+encrypted,
		"complete")

	for _, denied := range []string{
		"restore --yes" + plain,
		"restore --dry-run" + plain,
		"backup prune --yes" + plain,
		"backup verify" + plain,
		"backup cancel x",
		"get carts ada",
	} {
		s.want(6, nightly+denied)
	}
	s.want(0,
		"starling restore --yes"+plain+"; "+nightly+"backup status >status; grep create status; ! grep restore status")

	jobID := func(kind string) string { return "$(starling backup status | awk '/ " + kind + " /{print $1; exit}')" }
	s.want(6, nightly+"backup cancel "+jobID("restore"))
	s.want(0, nightly+"backup cancel "+jobID("create"))

	stop()

	// Only an authenticated admin may restore users, even where clients need no credentials
	// otherwise.
	for level, code := range map[string]int{"accept": 6, "off": 2} {
		_, stop = s.start(level+".log",
			"starling serve --certs-dir certs/n1 --backup-key-file key --security "+level+" --data-dir "+level)
		s.until("STARLING_CERTS_DIR= starling bucket create carts")
		s.want(code, "STARLING_CERTS_DIR= starling restore --users --yes"+encrypted)
		s.want(1, "STARLING_CERTS_DIR= starling get carts ada", "not found")
		stop()
	}

	serve("new")
	s.want(0, "starling restore --yes"+encrypted, "Add --users")
	s.want(0, "starling restore --users --dry-run"+plain+" >out; cat out; ! grep '; token' out",
		"shop: grants read,write carts\n", "no tokens or passwords")
	s.want(6, "starling --token-file shop whoami")
	s.want(0, "starling user create fired; starling user remove fired; starling restore --users --yes"+encrypted,
		"Added 3 users", "shop: grants read,write carts; password; token ", "stay removed: fired")
	s.want(0, "starling --token-file shop get carts ada; starling --user shop get carts ada", "applesapples")
	s.want(6, "starling --token-file fired whoami")
	s.want(6, "starling --certs-dir certs/stolen whoami", "was revoked")

	s.want(
		6,
		"starling token revoke $(cat shop); starling restore --users --yes"+
			encrypted+"; starling --token-file shop whoami",
		"Added 0 users",
	)
}

func TestSecureNodeTakesNoBackupWithoutAKey(t *testing.T) {
	t.Parallel()
	s := newShell(t)
	addr := fmt.Sprint("127.0.0.1:", freeBase(t)+10)
	s.env = append(s.env, "STARLING_ENDPOINT="+addr, "STARLING_HTTP="+addr,
		"STARLING_RPC=127.0.0.1:0", "STARLING_GOSSIP=127.0.0.1:0", "STARLING_PARTITIONS=4",
		"STARLING_CERTS_DIR=certs/admin", "STARLING_BACKUP_TARGETS="+s.dir+"/backups")

	// The key file is in UTF-16, as PowerShell writes it.
	s.want(0, `starling cert ca; starling cert node n1; mkdir backups; printf '\377\376n\0o\0n\0e\0' >key`)
	s.want(0, "starling config check --certs-dir certs/n1 --backup-key-file key")
	_, stop := s.start("first.log", "starling serve --certs-dir certs/n1 --backup-key-file key")
	s.until("starling put carts ada apples")
	s.want(0, "starling backup create")
	stop()

	s.want(2, "starling config check --certs-dir certs/n1", "backup_key_file is not set")
	s.start("second.log", "starling serve --certs-dir certs/n1")
	s.until("starling get carts ada")
	s.until("{ starling doctor -o json || true; } | grep BackupKeyMissing")
	s.want(0, "! starling backup create", "takes no backups")
	s.want(0, "starling restore --bucket carts=copy --yes; starling get copy ada", "apples")
}
