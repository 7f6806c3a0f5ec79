package main

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"starling/client"
	"starling/client/admin"
	"starling/tools/lab"
	"starling/tools/load"
)

// backup takes a full and an incremental backup under load, and restores into a cluster with
// different node, replica and partition counts.
func backup(b *bench, f *flag.FlagSet) func(context.Context) error {
	keys := f.Int("keys", 1_000_000, "keys of 1 KB")
	length := durationVar(f, new(time.Duration), "turn", 2*time.Second,
		"length of one trial of updates or gets; 0 skips the backups under load")
	pairs := f.Int("pairs", 21, "number of trial pairs with and without a running backup")
	restore := f.Bool("restore", true, "restore the last backup and compare it with the source")

	return func(ctx context.Context) error {
		r := &backupRun{
			bench:  b,
			target: filepath.Join(b.home, "backups"),
			hot:    *keys / 100,
			length: *length,
			pairs:  *pairs,
		}

		if err := os.Mkdir(r.target, 0o700); err != nil {
			return err
		}
		if err := r.prepare(ctx, *keys); err != nil {
			return err
		}
		defer r.client.Close()

		if err := r.measure(ctx); err != nil || !*restore {
			return err
		}

		// Take a final backup without load, so that the restored data can be compared with the
		// source.
		if _, err := r.runJob(ctx, r.client, admin.BackupRequest{Kind: admin.JobCreate}); err != nil {
			return err
		}
		return r.restoreElsewhere(ctx)
	}
}

// backupRun holds a five-node cluster with data and the target for its encrypted backups.
type backupRun struct {
	*bench
	client   *client.Client
	target   string
	settings []string
	hot      int // number of keys that the load accesses
	length   time.Duration
	pairs    int
}

// specialKeys is the number of keys with siblings, and also the number of counters.
const specialKeys = 1000

func (r *backupRun) prepare(ctx context.Context, keys int) (err error) {
	file := filepath.Join(r.home, "backup.key")
	key := sha256.Sum256([]byte(rand.Text()))
	if err := os.WriteFile(file, hex.AppendEncode(nil, key[:]), 0o600); err != nil {
		return err
	}

	r.settings = append(r.settings, durability("sync"),
		"STARLING_BACKUP_TARGETS="+r.target, "STARLING_BACKUP_KEY_FILE="+file)
	if err := r.startNodes(ctx, 5, r.settings...); err != nil {
		return err
	}

	// A slow batch must not end the run.
	r.access.AttemptTimeout = time.Minute
	r.access.Attempts = 20
	if r.client, err = r.dial(); err != nil {
		return err
	}

	lab.Logf("writing %d keys", keys)
	if _, err := r.client.CreateBucket(ctx, "counters", client.BucketProperties{Conflicts: "counter"}); err != nil {
		return err
	}

	err = load.ForEach(ctx, specialKeys, 16, func(ctx context.Context, i int) error {
		key := strconv.Itoa(i)
		first, err := r.client.Put(ctx, "siblings", key, nil, nil)
		for side := 0; side < 2 && err == nil; side++ {
			_, err = r.client.Put(ctx, "siblings", key, fmt.Append(nil, i, side), &client.PutOptions{
				Context: first.Context,
				TTL:     24 * time.Hour,
			})
			if err == nil {
				_, err = r.client.Add(ctx, "counters", key, int64(i+1), nil)
			}
		}

		return err
	})

	all := standardTraffic(opUpdate)
	all.keys = keys
	return errors.Join(err, r.fill(ctx, all))
}

// runJob starts a backup job and waits for it to finish.
func (r *backupRun) runJob(ctx context.Context, c *client.Client, q admin.BackupRequest) (admin.BackupJob, error) {
	lab.Logf("%s", q.Kind)
	q.Target = r.target
	begun, err := admin.New(c).StartBackupJob(ctx, q)
	if err != nil {
		return admin.BackupJob{}, err
	}
	return admin.New(c).AwaitBackupJob(ctx, *begun, func(admin.BackupJob) {})
}

// rounds alternates trials of updates and gets for as long as more returns true.
func (r *backupRun) rounds(ctx context.Context, more func(round int) bool) (map[operation][]trialResult, error) {
	trials := map[operation][]trialResult{}
	for round := 0; more(round); round++ {
		for _, op := range []operation{opUpdate, opGet} {
			t := standardTraffic(op)
			t.keys = r.hot
			one, err := r.drive(ctx, t, r.length)
			if err != nil {
				return nil, err
			}
			trials[op] = append(trials[op], one)
		}
	}

	return trials, nil
}

// interleave measures the effect of a backup on throughput. It alternates between trials that run
// during the first part of a full backup and trials that run without a backup. A single long
// measurement would be unreliable, because the machine's speed varies over several minutes by more
// than the effect being measured.
func (r *backupRun) interleave(ctx context.Context) error {
	lab.Logf("alternating trials with and without a backup")
	once := func(round int) bool { return round < 1 }
	with := map[operation][]trialResult{}
	without := map[operation][]trialResult{}
	for range r.pairs {
		baseline, err := r.rounds(ctx, once)
		if err != nil {
			return err
		}

		job, err := admin.New(r.client).StartBackupJob(ctx, admin.BackupRequest{
			Kind:   admin.JobCreate,
			Target: r.target,
			Full:   true,
		})
		if err != nil {
			return err
		}

		busy, err := r.rounds(ctx, once)
		if err != nil {
			return err
		}
		if job, err = admin.New(r.client).CancelBackupJob(ctx, job.ID); err != nil {
			return err
		}
		if job.Keys == 0 || job.Done == job.Total {
			return fmt.Errorf("the backup did not run for the whole trial (%d keys): increase -keys",
				job.Keys)
		}

		for op := range busy {
			with[op] = append(with[op], busy[op]...)
			without[op] = append(without[op], baseline[op]...)
		}
	}

	for _, op := range slices.Sorted(maps.Keys(with)) {
		ratio, text := speedup(with[op], without[op])
		r.checkGoal(ratio >= 0.8, string(op)+"s per second, alternating", "0.8 of before", "%s of %.0f",
			text, medianOf(without[op]).perSecond)
	}

	return nil
}

// createUnderLoad takes a backup while clients send requests at the maximum rate.
func (r *backupRun) createUnderLoad(
	ctx context.Context, description string, full bool,
) (job admin.BackupJob, trials map[operation][]trialResult, err error) {
	ended := make(chan error, 1)
	began := time.Now()
	var took time.Duration
	go func() {
		var err error
		job, err = r.runJob(ctx, r.client, admin.BackupRequest{Kind: admin.JobCreate, Full: full})
		took = time.Since(began)
		ended <- err
	}()

	trials, err = r.rounds(ctx, func(int) bool { return len(ended) == 0 })
	err = errors.Join(err, <-ended)
	r.addMeasurement(description, "%d keys in %.0f s: read %.1f MB, sent %.1f MB, fetched %.1f MB",
		job.Keys, took.Seconds(),
		float64(job.ReadBytes)/1e6, float64(job.SentBytes)/1e6, float64(job.FetchedBytes)/1e6)

	return job, trials, err
}

func (r *backupRun) measure(ctx context.Context) error {
	if r.length == 0 {
		return nil
	}

	// Wait for the compactions caused by the initial load. They would lower the baseline throughput
	// and so hide the cost of the backup.
	if err := r.awaitCompactions(ctx); err != nil {
		return err
	}

	const warmUp, counted = 4, 7 // rounds
	if _, err := r.rounds(ctx, func(round int) bool { return round < warmUp }); err != nil {
		return err
	}
	if err := r.interleave(ctx); err != nil {
		return err
	}

	before, err := r.rounds(ctx, func(round int) bool { return round < counted })
	if err != nil {
		return err
	}

	full, during, err := r.createUnderLoad(ctx, "full backup", true)
	if err != nil {
		return err
	}

	// This also rewrites the hot 1% of the keys.
	after, err := r.rounds(ctx, func(round int) bool { return round < counted })
	if err != nil {
		return err
	}

	for _, op := range slices.Sorted(maps.Keys(before)) {
		rateBefore := medianOf(before[op]).perSecond
		rateDuring := medianOf(during[op]).perSecond
		r.checkGoal(rateDuring >= 0.8*rateBefore, string(op)+"s per second during the backup", "0.8 of before",
			"%.2f: %.0f; before %.0f, after %.0f",
			rateDuring/rateBefore, rateDuring, rateBefore, medianOf(after[op]).perSecond)
	}

	next, _, err := r.createUnderLoad(ctx, "incremental backup with 1 % changed", false)
	if err != nil {
		return err
	}

	read := 100 * float64(next.ReadBytes) / float64(full.ReadBytes)
	sent := 100 * float64(next.SentBytes) / float64(full.SentBytes)
	r.checkGoal(read < 3 && sent < 3, "incremental as a share of full", "under 3 %", "read %.2f %%, sent %.2f %%",
		read, sent)
	return nil
}

// restoreElsewhere restores the latest backup into a new cluster and checks that the restored keys
// match those in the source cluster.
func (r *backupRun) restoreElsewhere(ctx context.Context) error {
	r.newSideCluster() // skip the first port range, which nodes 4 to 6 use
	other := r.newSideCluster()
	settings := append(r.settings,
		"STARLING_PARTITIONS=256", "STARLING_REPLICAS=2", "STARLING_BACKUP_BYTES_PER_SECOND=1GiB")
	if err := other.startNodes(ctx, 3, settings...); err != nil {
		return err
	}

	c, err := other.dial()
	if err != nil {
		return err
	}
	defer c.Close()

	began := time.Now()
	job, err := r.runJob(ctx, c, admin.BackupRequest{Kind: admin.JobRestore})
	if err != nil {
		return err
	}

	r.addMeasurement("restore into 3 nodes, N=2, Q=256", "%d keys in %.0f s", job.Keys, time.Since(began).Seconds())
	bulk := standardTraffic(opGet).bucket()
	for _, bucket := range []string{bulk, "siblings", "counters"} {
		lab.Logf("comparing %s", bucket)
		n := max(len(r.contexts[bucket]), specialKeys)
		want, err := fingerprints(ctx, r.client, bucket, n)
		if err != nil {
			return err
		}

		got, err := fingerprints(ctx, c, bucket, n)
		if err != nil {
			return err
		}

		equal := 0
		for i := range want {
			if got[i] == want[i] {
				equal++
			}
		}
		r.checkGoal(equal == n, "equal keys in "+bucket, "all", "%d of %d", equal, n)
	}

	return nil
}

// fingerprints reads the keys 0 to n-1 and returns a hash of each key's contents. The hashes
// exclude versions.
func fingerprints(ctx context.Context, c *client.Client, bucket string, n int) ([][sha256.Size]byte, error) {
	sums := make([][sha256.Size]byte, n)
	return sums, load.ForEach(ctx, (n+client.MaxBatch-1)/client.MaxBatch, 4, func(
		ctx context.Context, batch int,
	) error {
		first := batch * client.MaxBatch
		ops := make([]client.Op, min(client.MaxBatch, n-first))
		for i := range ops {
			ops[i] = client.Op{Kind: client.OpGet, Key: strconv.Itoa(first + i)}
		}

		results, err := c.Batch(ctx, bucket, ops, &client.BatchOptions{Timeout: time.Minute})
		for i, result := range results {
			v := result.Value
			if several, ok := errors.AsType[*client.SiblingsError](result.Err); ok {
				v = several.Value
			} else if result.Err != nil {
				return result.Err
			}

			text := fmt.Append(v.Data, v.ContentType, v.Meta, v.Modified.UnixMilli(), v.Expires.UnixMilli())
			for _, s := range v.Siblings {
				text = fmt.Append(append(text, s.Data...), s.ContentType,
					s.Meta, s.Modified.UnixMilli(), s.Expires.UnixMilli())
			}
			sums[first+i] = sha256.Sum256(text)
		}

		return err
	})
}
