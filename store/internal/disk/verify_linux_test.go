package disk

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// The scrub reads the disk even where O_DIRECT has no effect (docs/design/failures.md).
func TestScrubBypassesThePageCache(t *testing.T) {
	path := filepath.Join(t.TempDir(), "table")
	want := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(want)
	if err := os.WriteFile(path, want, 0o600); err != nil {
		t.Fatal(err)
	}

	plain, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	if err := plain.Sync(); err != nil {
		t.Fatal(err)
	}

	r := newChunkReader(plain, func(int) error { return nil })
	countDiskBlocks := func() int64 {
		var before, after unix.Rusage
		var got bytes.Buffer
		_ = unix.Getrusage(unix.RUSAGE_SELF, &before)
		if err := r.copyTo(&got, 0, int64(len(want))); err != nil || !bytes.Equal(got.Bytes(), want) {
			t.Fatalf("the contents of the file differ (error: %v)", err)
		}

		_ = unix.Getrusage(unix.RUSAGE_SELF, &after)
		return int64(after.Inblock - before.Inblock)
	}

	// This read fills the page cache. Its count is 0 if the file system is in memory.
	privateFS{}.Evict(path)
	uncached := min(countDiskBlocks(), int64(len(want)/512))

	direct := privateFS{}.OpenDirect(path, r.buf)
	defer direct.Close()

	for i, f := range []DirectReader{direct, newDiskFile(plain)} {
		r.file = f
		if got := countDiskBlocks(); got < uncached {
			t.Errorf("reader %d has read %d blocks from the disk, want %d", i, got, uncached)
		}
	}
}

func TestOverlay(t *testing.T) {
	const want = "abCDef"
	o := overlay{strings.NewReader("abcdef"), []byte("CD"), 2}

	for start := range len(want) {
		for end := start; end <= len(want); end++ {
			got := make([]byte, end-start)
			if _, err := o.ReadAt(got, int64(start)); err != nil || string(got) != want[start:end] {
				t.Errorf("read %q, %v; want %q", got, err, want[start:end])
			}
		}
	}
}
