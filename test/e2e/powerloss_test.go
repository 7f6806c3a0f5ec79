//go:build disks

package e2e

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"starling/client"
	"starling/internal/skiptest"
	"starling/internal/waittest"
	"starling/tools/workload"
)

// All nodes lose power while clients write. Each node must start again, report no damage, and hold
// every acknowledged write. Repair is off, so that no replica can hide the loss of another. The
// transactions of a bank must survive whole.
//
// With STARLING_DURABILITY=interval in the environment, this test must fail.
func TestPowerLoss(t *testing.T) {
	c := newProcessCluster(t, 3, t.TempDir(),
		"STARLING_CACHE_BYTES=4MiB", "STARLING_FREE_FLOOR_BYTES=32MiB", "STARLING_HINTS_ENABLED=false",
		"STARLING_ANTIENTROPY_ENABLED=false", "STARLING_READ_REPAIR_ENABLED=false")

	disks := []*loopDisk{
		{kind: "ext4", sectorBytes: "512", options: "noinit_itable"},
		{kind: "xfs", sectorBytes: "4096", options: "defaults"},
		{kind: "btrfs", sectorBytes: "512", options: "compress=zstd"},
	}
	for i, d := range disks {
		d.create(t, filepath.Join(c.home, fmt.Sprint("n", i+1)))
	}

	t.Cleanup(func() {
		c.showLogs()
		c.onEach("kill", 1, 2, 3)
	})
	c.run("up", "3")

	api, err := client.New(client.Options{Endpoints: []string{c.url(1, ""), c.url(2, ""), c.url(3, "")}})
	noError(t, err)
	defer api.Close()

	bank := &workload.Bank{Bucket: "bank", Accounts: 20}
	noError(t, bank.Setup(t.Context(), api))

	var acknowledged []string
	for round := range 4 {
		stopBank := runBank(t, bank, api)
		acknowledged = append(acknowledged, c.writeUntilPowerLoss(round, disks)...)
		stopBank()
		for _, d := range disks {
			d.restorePower()
		}

		c.startAll(round%2 == 1)
		for _, key := range acknowledged {
			c.wantOnEveryReplica(key)
		}

		noError(t, bank.Audit(t.Context(), api))

		c.starling(0, 1, "scrub", "--wait")
		for i, d := range disks {
			if c.metric(i+1, "starling_store_corruption_events_total") > 0 {
				t.Fatalf("the node on %s reports damage", d.kind)
			}
		}
		t.Logf("power loss %d: every replica has all %d acknowledged writes", round+1, len(acknowledged))
	}
}

// runBank makes transfers and audits until stop is called. The calls may fail, but no total may be
// wrong.
func runBank(t *testing.T, bank *workload.Bank, api *client.Client) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var users sync.WaitGroup
	for range 8 {
		users.Go(func() {
			for ctx.Err() == nil {
				if err := bank.Step(ctx, api); errors.Is(err, workload.ErrViolation) {
					t.Error(err)
				}
			}
		})
	}

	return func() {
		cancel()
		users.Wait()
		t.Logf("the bank has made %d transfers and %d audits", bank.Transfers.Load(), bank.Audits.Load())
	}
}

// startAll starts the nodes. They write their logs differently if they may not use io_uring.
func (c *cluster) startAll(mayUseUring bool) {
	start := func() error {
		if out, err := c.script(nil, "up", fmt.Sprint(c.n)); err != nil {
			return fmt.Errorf("cluster.sh up: %w\n%s", err, out)
		}
		return nil
	}

	if mayUseUring {
		noError(c.t, start())
	} else {
		noError(c.t, withoutUring(start))
	}
}

// noiseFor returns an incompressible value of 16 bytes to 256 KiB that depends only on key.
func noiseFor(key string) string {
	seed := sha256.Sum256([]byte(key))
	value := make([]byte, 16<<(seed[0]%15))
	_, _ = rand.NewChaCha8(seed).Read(value) // Read never fails.
	return string(value)
}

// writeUntilPowerLoss writes through every node, cuts the power after a random number of writes,
// and returns the keys that all replicas have acknowledged.
func (c *cluster) writeUntilPowerLoss(round int, disks []*loopDisk) []string {
	var writers sync.WaitGroup
	var count atomic.Int64
	var isCut atomic.Bool
	defer isCut.Store(true)

	written := make([][]string, c.n)
	for i := range written {
		writers.Go(func() {
			for k := 0; !isCut.Load(); k++ {
				key := fmt.Sprintf("%d-%d-%d", round, i, k)
				a, err := c.try("PUT", i+1, keys+key+"?consistency=all", noiseFor(key))
				if err == nil && a.StatusCode < 300 {
					written[i] = append(written[i], key)
					count.Add(1)
				}
			}
		})
	}

	goal := 100 + rand.Int64N(300)
	waittest.Eventually(c.t, "enough writes are acknowledged", func() bool { return count.Load() >= goal })

	for _, d := range disks {
		d.pauseNode()
	}
	isCut.Store(true)

	for _, d := range disks {
		d.cutPower()
	}

	c.onEach("kill", 1, 2, 3)
	writers.Wait()
	return slices.Concat(written...)
}

// wantOnEveryReplica checks that all replicas of a key are equal, and hold the value of noiseFor.
func (c *cluster) wantOnEveryReplica(key string) {
	var replicas []replicaState
	waittest.Eventually(c.t, "every replica of "+key+" responds", func() bool {
		replicas = c.replicaStates(1, key)
		hasFailed := func(r replicaState) bool { return r.Error != "" }
		return len(replicas) == c.n && !slices.ContainsFunc(replicas, hasFailed)
	})

	for _, r := range replicas {
		if len(r.Siblings) == 0 || r.Hash != replicas[0].Hash {
			c.t.Fatalf("%s has lost the acknowledged write of %s: %+v", r.Node, key, replicas)
		}
	}

	if a := c.do(200, "GET", 1, keys+key+"?consistency=all", ""); string(a.body) != noiseFor(key) {
		c.t.Fatalf("the value of %s has changed", key)
	}
}

// A loopDisk is a file system in an image file, which holds the directory of one node. The image
// lacks the data that is only in the file system's cache, so a copy of it is the disk after a power
// loss. The device never tears or reorders writes.
type loopDisk struct {
	kind, sectorBytes, options string
	size                       string // in the syntax of truncate(1); the default is 1G

	t          *testing.T
	dir, image string
	device     string // empty unless the disk is mounted
	unsynced   string // the path of the file that cutPower has written
}

// create makes an empty file system, and mounts it at dir until the test ends.
func (d *loopDisk) create(t *testing.T, dir string) {
	if _, err := exec.LookPath("mkfs." + d.kind); err != nil {
		skiptest.Missing(t, "mkfs.%s (Debian: apt-get install e2fsprogs xfsprogs btrfs-progs)", d.kind)
	}
	if _, err := os.Stat("/dev/loop-control"); err != nil || os.Geteuid() != 0 {
		skiptest.Missing(t, "root and loop devices")
	}

	d.t = t
	d.dir = dir
	d.image = filepath.Join(t.TempDir(), d.kind)
	noError(t, os.MkdirAll(dir, 0o700))
	d.run("truncate", "--size="+cmp.Or(d.size, "1G"), d.image)

	d.mount(true)
	t.Cleanup(d.unmount)
}

func (d *loopDisk) run(name string, args ...string) string {
	d.t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		d.t.Fatalf("running %s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

func (d *loopDisk) mount(isNew bool) {
	device := d.run("losetup", "--find", "--show", "--sector-size", d.sectorBytes, d.image)
	defer d.run("losetup", "--detach", device) // The kernel keeps the device until it is unmounted.

	if isNew {
		d.run("mkfs."+d.kind, "-q", device)
	}

	d.run("mount", "-t", d.kind, "-o", d.options, device, d.dir)
	d.device = device
}

// unmount retries, because the kernel closes the io_uring files of a killed node asynchronously.
func (d *loopDisk) unmount() {
	if d.device != "" {
		waittest.NoError(d.t, d.dir+" is unmounted", func() error { return syscall.Unmount(d.dir, 0) })
		d.device = ""
	}
}

// pauseNode stops the disk's node in the middle of its work.
func (d *loopDisk) pauseNode() {
	text, err := os.ReadFile(filepath.Join(d.dir, "pid"))
	noError(d.t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	noError(d.t, err)
	noError(d.t, syscall.Kill(pid, syscall.SIGSTOP))
}

// cutPower copies the image at a time when the device is idle. It first writes a file without a
// sync, whose absence from the copy proves that the cache was left out.
func (d *loopDisk) cutPower() {
	const inFlightField = 8
	readStatistics := func() string { return d.run("cat", "/sys/block/"+filepath.Base(d.device)+"/stat") }

	waittest.Eventually(d.t, d.kind+" is idle while its image is copied", func() bool {
		before := readStatistics()
		d.unsynced = filepath.Join(d.dir, fmt.Sprint("unsynced-", rand.Uint64()))
		noError(d.t, os.WriteFile(d.unsynced, []byte(d.unsynced), 0o600))

		d.run("cp", "--sparse=always", d.image, d.image+".cut")
		return readStatistics() == before && strings.Fields(before)[inFlightField] == "0"
	})
}

// restorePower replaces the disk with the copy that cutPower has made.
func (d *loopDisk) restorePower() {
	d.unmount()
	noError(d.t, os.Rename(d.image+".cut", d.image))
	d.mount(false)

	if text, _ := os.ReadFile(d.unsynced); string(text) == d.unsynced {
		d.t.Fatalf("%s has kept a file that was never synced, so the power loss was not simulated", d.kind)
	}
}
