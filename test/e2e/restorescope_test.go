package e2e

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"starling/client"
	"starling/client/admin"
)

func withOperator(t *testing.T, nodes int, test func(t *testing.T, c *cluster, o *operator), settings ...string) {
	dir := t.TempDir()
	simulate(t, nodes, backupSettings(dir, settings...), func(t *testing.T, c *cluster) {
		test(t, c, newOperator(t, c.sim.Cluster, nodes, dir))
	})
}

// Source: "Recovering deleted keys" in docs/operate/backup.md, and cockroachdb/cockroach#57468.
func TestRestoreOfAPrefixTouchesNoOtherKey(t *testing.T) {
	withOperator(t, 1, func(t *testing.T, _ *cluster, o *operator) {
		ctx := t.Context()
		for _, mode := range []string{"siblings", "lww", "linearizable"} {
			for i, tc := range []struct {
				request admin.BackupRequest
				want    string
			}{
				{admin.BackupRequest{}, "a/changed:new a/later:new"},
				{admin.BackupRequest{Rewind: true, DryRun: true}, "a/changed:new a/later:new"},
				{admin.BackupRequest{Undelete: true}, "a/changed:new a/deleted:old a/later:new"},
				{admin.BackupRequest{Overwrite: true}, "a/changed:old a/later:new"},
				{admin.BackupRequest{Rewind: true}, "a/changed:old a/deleted:old"},
			} {
				name := fmt.Sprint(mode, i)
				o.mustSucceed(o.CreateBucket(ctx, name, client.BucketProperties{Conflicts: mode}))
				for _, key := range []string{"a/changed", "a/deleted", "ab/changed", "ab/deleted"} {
					o.put(name, key, "old", "")
				}
				o.job(admin.JobCreate, admin.BackupRequest{})

				o.mustSucceed(o.UpdateBucket(ctx, name, client.BucketProperties{TTL: time.Hour}))
				for _, user := range []string{"a/", "ab/"} {
					o.put(name, user+"changed", "new", "")
					o.put(name, user+"later", "new", "")
					o.mustSucceed(o.Delete(ctx, name, user+"deleted", nil))
				}

				tc.request.Buckets, tc.request.Prefix = []string{name}, new("a/")
				if job := o.job(admin.JobRestore, tc.request); job.TotalKeys != 2 || job.Failed != 0 {
					t.Errorf("%s: the summary is %+v", name, job)
				}
				o.wantContents(name, tc.want+" ab/changed:new ab/later:new")
				if b, err := o.ShowBucket(ctx, name); err != nil || b.Properties.TTL != time.Hour {
					t.Errorf("the bucket has become %+v, %v", b, err)
				}
			}
		}

		o.wantFailure(admin.JobRestore, admin.BackupRequest{Prefix: new("")}, "must have 1 to")
		o.wantFailure(admin.JobRestore, admin.BackupRequest{Prefix: new("\xff")}, "UTF-8")
		o.wantFailure(admin.JobCreate, admin.BackupRequest{Prefix: new("a")}, "only to restore")
	})
}

// Source: "Dropping a bucket" in docs/build/buckets.md, and scylladb/scylla-manager#3677.
func TestRestoreOfADroppedBucketWhileClientsWrite(t *testing.T) {
	withOperator(t, 3, func(t *testing.T, _ *cluster, o *operator) {
		ctx := t.Context()
		o.mustSucceed(o.CreateBucket(ctx, "orders", client.BucketProperties{Conflicts: "lww", PartitionDelimiter: "/"}))
		o.put("orders", "old", "v", "")
		o.put("late", "old", "v", "")
		o.job(admin.JobCreate, admin.BackupRequest{})
		o.mustSucceed(o.CreateBucket(ctx, "late", client.BucketProperties{})) // The backup has it as undeclared.

		for _, name := range []string{"orders", "late"} {
			o.mustSucceed(o.admin.DropBucket(ctx, name))

			var shop sync.WaitGroup
			shop.Go(func() {
				for range 1000 {
					if _, err := o.Put(ctx, name, "new", []byte("v"), nil); err == nil {
						return
					}
					time.Sleep(time.Millisecond)
				}
			})

			o.job(admin.JobRestore, admin.BackupRequest{Buckets: []string{name}})
			shop.Wait()
			o.wantContents(name, "new:v old:v")
		}

		if b, err := o.ShowBucket(ctx, "orders"); err != nil || b.Properties.PartitionDelimiter != "/" {
			t.Errorf("the bucket has become %+v, %v", b, err)
		}
	})
}

// Source: "What to expect from a restore" in docs/operate/backup.md.
func TestFailedBucketsDoNotHoldUpARestore(t *testing.T) {
	withOperator(t, 3, func(t *testing.T, c *cluster, o *operator) {
		ctx := t.Context()
		for name, mode := range map[string]string{"a": "lww", "b": "linearizable", "c": "lww"} {
			o.mustSucceed(o.CreateBucket(ctx, name, client.BucketProperties{Conflicts: mode}))
			o.put(name, "old", "v", "")
		}
		o.job(admin.JobCreate, admin.BackupRequest{})

		o.put("used", "new", "v", "")
		c.sim.Kill(3) // No bucket can become linearizable now.

		r := admin.BackupRequest{Buckets: []string{"a=used", "b=locks", "c=fine"}, Rewind: true}
		job, err := o.try(admin.JobRestore, r, func(admin.BackupJob) {})
		for _, want := range []string{"starling bucket create used --conflicts lww", "bucket locks could not"} {
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got the error %v, want %q", err, want)
			}
		}

		wantSummary(t, job, "1 restored, 0 merged, 0 equal, 0 kept, 0 left deleted, 0 expired, 2 failed")
		o.wantContents("used", "new:v")
		o.wantContents("locks", "")
		o.wantContents("fine", "old:v")

		o.mustSucceed(o.UpdateBucket(ctx, "used", client.BucketProperties{Conflicts: "lww"}))
		o.job(admin.JobRestore, admin.BackupRequest{Buckets: []string{"a=used"}})
		o.wantContents("used", "new:v old:v")
	})
}

func TestDropDuringARestoreFailsOnlyThatBucket(t *testing.T) {
	withOperator(t, 1, func(t *testing.T, _ *cluster, o *operator) {
		o.fill(300)
		o.put("other", "old", "v", "")
		o.job(admin.JobCreate, admin.BackupRequest{})
		o.put("other", "new", "v", "")

		drop := sync.OnceFunc(func() { o.mustSucceed(o.admin.DropBucket(t.Context(), "bulk")) })
		_, err := o.try(admin.JobRestore, admin.BackupRequest{Rewind: true}, func(admin.BackupJob) { drop() })
		if !strings.Contains(fmt.Sprint(err), "bucket bulk was dropped during the restore") {
			t.Errorf("got the error %v", err)
		}

		o.wantContents("bulk", "")
		o.wantContents("other", "old:v")
	}, "STARLING_BACKUP_BYTES_PER_SECOND=64KiB")
}

// Source: "Rolling a bucket back" in docs/operate/backup.md.
func TestEventsThatARewindHasUndoneCountAgain(t *testing.T) {
	withOperator(t, 1, func(t *testing.T, _ *cluster, o *operator) {
		add := func(delta int64, id string) {
			o.mustSucceed(o.Add(t.Context(), "views", "home", delta, &client.AddOptions{IdempotencyKey: id}))
		}

		o.mustSucceed(o.CreateBucket(t.Context(), "views", client.BucketProperties{Conflicts: "counter"}))
		add(100, "view-1")
		o.job(admin.JobCreate, admin.BackupRequest{})
		add(1, "view-2")

		for range 2 {
			o.job(admin.JobRestore, admin.BackupRequest{Rewind: true})
			o.wantContents("views", "home:100")

			add(1, "view-2")
			add(1, "view-2")
			o.wantContents("views", "home:101")
		}
	})
}
