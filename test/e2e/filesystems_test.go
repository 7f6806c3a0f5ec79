//go:build disks

package e2e

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"starling/internal/skiptest"
	"starling/internal/waittest"
)

// A diskNode is a cluster of one node whose data directory is on a loopDisk.
type diskNode struct {
	*cluster
	disk    *loopDisk
	dataDir string
	process *exec.Cmd
	exited  chan struct{}
	log     bytes.Buffer // may be read once the process has exited
}

func newDiskNode(t *testing.T, kind, options string) *diskNode {
	d := &loopDisk{kind: kind, sectorBytes: "512", options: options}
	d.create(t, t.TempDir())
	return &diskNode{cluster: newProcessCluster(t, 1, t.TempDir()), disk: d, dataDir: filepath.Join(d.dir, "starling")}
}

// launch starts the node without waiting for it.
func (n *diskNode) launch() {
	address := func(offset int) string { return fmt.Sprint("127.0.0.1:", n.base+offset) }
	process := exec.CommandContext(n.t.Context(), filepath.Join(root, "bin", "starling"), "serve",
		"--data-dir", n.dataDir, "--partitions=16", "--free-floor-bytes=1MiB", "--shutdown-grace=1s",
		"--http", address(10), "--rpc", address(11), "--gossip", address(12))
	n.log.Reset()
	process.Stderr = &n.log
	noError(n.t, process.Start())

	exited := make(chan struct{})
	n.process, n.exited = process, exited
	go func() {
		_ = process.Wait() // awaitExit returns the exit code.
		close(exited)
	}()
}

func (n *diskNode) start() {
	n.launch()
	waittest.Eventually(n.t, "the node is ready", func() bool {
		a, err := n.try("GET", 1, "/readyz", "")
		return err == nil && a.StatusCode == http.StatusOK
	})
}

func (n *diskNode) stop() (exitCode int) {
	noError(n.t, n.process.Process.Signal(syscall.SIGTERM))
	return n.awaitExit()
}

func (n *diskNode) awaitExit() (exitCode int) {
	select {
	case <-n.exited:
	case <-time.After(time.Minute):
		n.t.Fatal("the node does not exit")
	}
	return n.process.ProcessState.ExitCode()
}

// storeInTable starts the node, writes an incompressible value, and stops the node, which flushes
// the value to a table. It returns the value.
func (n *diskNode) storeInTable() string {
	value := make([]byte, 600<<10)
	_, _ = rand.Read(value) // Read never fails.

	n.start()
	n.do(204, "PUT", 1, keys+"k", string(value))
	n.stop()
	return string(value)
}

// wantScrubToRepair damages the largest table on the disk but not in the page cache, and checks
// that a scrub restores it. The file system must be ext4.
func (n *diskNode) wantScrubToRepair() {
	var table string
	var contents []byte
	paths, _ := filepath.Glob(filepath.Join(n.dataDir, "*.sst"))
	for _, path := range paths {
		if b, _ := os.ReadFile(path); len(b) > len(contents) {
			table, contents = path, b
		}
	}

	// Freezing moves all data from the journal to its final place.
	n.disk.run("fsfreeze", "--freeze", n.disk.dir)
	n.disk.run("fsfreeze", "--unfreeze", n.disk.dir)

	const blockBytes = 4096
	request := fmt.Sprintf("bmap <%s> %d", n.disk.run("stat", "--format=%i", table), len(contents)/2/blockBytes)
	words := strings.Fields(n.disk.run("debugfs", "-R", request, n.disk.image))
	block, err := strconv.ParseInt(words[len(words)-1], 10, 64)
	noError(n.t, err)

	image, err := os.OpenFile(n.disk.image, os.O_WRONLY, 0)
	noError(n.t, err)
	defer image.Close()
	_, err = image.WriteAt([]byte("damage"), block*blockBytes)
	noError(n.t, err)

	n.do(202, "POST", 1, "/v1/scrub", "")
	waittest.Eventually(n.t, "the scrub finds the damage", func() bool {
		return n.metric(1, "starling_store_corruption_events_total") > 0
	})

	n.stop()
	if !strings.Contains(n.log.String(), "restored from the page cache") {
		n.t.Errorf("the block was not restored:\n%s", &n.log)
	}
}

// The scrub reads the disk, although ext4 ignores O_DIRECT with data=journal (see ext4(5)).
func TestFileSystemIgnoresDirectIO(t *testing.T) {
	n := newDiskNode(t, "ext4", "data=journal")
	n.storeInTable()
	n.start()
	n.wantScrubToRepair()
}

// The commands in "Encrypting data at rest" (docs/operate/security.md) keep values off the disk.
// The node works in the encrypted directory, and does not start without the key.
func TestFileSystemEncryption(t *testing.T) {
	if _, err := exec.LookPath("fscrypt"); err != nil {
		skiptest.Missing(t, "fscrypt (Debian: apt-get install fscrypt)")
	}

	const page = "docs/operate/security.md"
	_, section, _ := strings.Cut(readPages(t, page)[page], "## Encrypting data at rest")
	section, _, _ = strings.Cut(section, "\n## ")
	blocks := fencedBlock.FindAllStringSubmatch(section, -1)
	if len(blocks) != 2 {
		t.Fatalf("the section has %d code blocks, want one to encrypt and one to unlock", len(blocks))
	}

	// A second disk stands in for the root file system, on which fscrypt keeps its settings.
	system := &loopDisk{kind: "ext4", sectorBytes: "512", options: "defaults"}
	system.create(t, t.TempDir())
	t.Setenv("FSCRYPT_ROOT_MNT", system.dir)
	t.Setenv("FSCRYPT_CONF", filepath.Join(system.dir, "fscrypt.conf"))

	n := newDiskNode(t, "ext4", "defaults")
	localize := strings.NewReplacer("/dev/sdb1", n.disk.image, "/srv/disk", n.disk.dir,
		"/run/keys", system.dir+"/keys", "starling:", "root:")
	noError(t, syscall.Unmount(n.disk.dir, 0)) // The commands mount the disk again.
	n.disk.run("bash", "-euc", localize.Replace(blocks[0][3]))
	value := n.storeInTable()

	// The control shows that the search finds unencrypted data. A remount forgets the key.
	const control = "this text is outside the encrypted directory"
	noError(t, os.WriteFile(filepath.Join(n.disk.dir, "control"), []byte(control), 0o600))
	n.disk.unmount()
	if !n.disk.contains(control) || n.disk.contains(value[1000:1032]) {
		t.Error("the disk must hold the control, and must not hold the value")
	}

	n.disk.mount(false)
	n.launch()
	if code := n.awaitExit(); code == 0 {
		t.Errorf("the node reports no error without the key:\n%s", &n.log)
	}

	n.disk.run("bash", "-euc", localize.Replace(blocks[1][3]))
	n.start()
	if a := n.do(200, "GET", 1, keys+"k", ""); string(a.body) != value {
		t.Error("the value has changed")
	}
	n.wantScrubToRepair()
}

// contains reports whether text occurs in the disk's image.
func (d *loopDisk) contains(text string) bool {
	image, err := os.Open(d.image)
	noError(d.t, err)
	defer image.Close()

	const step = 1 << 20
	buf := make([]byte, step+len(text))
	for offset := int64(0); ; offset += step {
		n, err := image.ReadAt(buf, offset)
		if found := bytes.Contains(buf[:n], []byte(text)); found || err != nil {
			return found
		}
	}
}

// A node stops even if its log waits for space (docs/runbooks/DiskFull.md). btrfs copies on write,
// so the log cannot use the space that it has preallocated.
func TestFileSystemIsFullDuringShutdown(t *testing.T) {
	n := newDiskNode(t, "btrfs", "defaults")
	n.start()
	n.do(204, "PUT", 1, keys+"k", "acknowledged")

	filler := filepath.Join(n.disk.dir, "filler")
	n.http.Timeout = 3 * time.Second
	waittest.Eventually(t, "a write blocks", func() bool { return n.fillDiskDuringWrites(filler) })

	if code := n.stop(); code != 1 {
		t.Errorf("the exit code is %d, want 1:\n%s", code, &n.log)
	}

	noError(t, os.Remove(filler))
	n.disk.unmount()
	n.disk.mount(false)
	n.start()
	n.do(200, "GET", 1, keys+"k", "")
}

// fillDiskDuringWrites fills the disk with a file, and reports whether a write is waiting for
// space. The node may instead detect the full disk in time, and reject the write.
func (n *diskNode) fillDiskDuringWrites(path string) (isBlocked bool) {
	put := func() (status int) {
		if a, err := n.try("PUT", 1, keys+rand.Text()+"?timeout=10s", "v"); err == nil {
			return a.StatusCode
		}
		return 0
	}

	n.disk.run("bash", "-c", `rm -f "$0"; sync -f "$1"; sync -f "$1"`, path, n.disk.dir)
	waittest.Eventually(n.t, "the node accepts writes", func() bool { return put() == http.StatusNoContent })

	fill := exec.Command("bash", "-c", `fallocate -l 800M "$0"
		for size in 1M 4k 4k 4k; do dd if=/dev/zero bs=$size >>"$0"; sync "$0"; done`, path)
	noError(n.t, fill.Start())

	status := put()
	for status == http.StatusNoContent {
		status = put()
	}

	noError(n.t, fill.Wait())
	return status == 0
}
