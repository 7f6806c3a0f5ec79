package store

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The scrub bypasses the page cache wherever the file system allows it.
func TestOpenDirectBypassesThePageCache(t *testing.T) {
	path := filepath.Join(t.TempDir(), "table")
	want := bytes.Repeat([]byte("data"), directAlignment/4)
	if err := os.WriteFile(path, want, 0o600); err != nil {
		t.Fatal(err)
	}

	buf := make([]byte, 2*directAlignment)
	buf = buf[-uintptr(unsafe.Pointer(&buf[0]))%directAlignment:][:directAlignment]
	f := privateFS{}.openDirect(path, buf)
	if f == nil {
		if fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECT, 0); err == nil {
			defer unix.Close(fd)
			if _, err := unix.Pread(fd, buf, 0); err == nil {
				t.Error("the file system supports direct I/O, but the scrub does not use it")
			}
		}
		return
	}
	defer f.Close()

	if flags, err := unix.FcntlInt(f.(*os.File).Fd(), unix.F_GETFL, 0); err != nil || flags&unix.O_DIRECT == 0 {
		t.Errorf("the file has the flags %#x, want O_DIRECT; error %v", flags, err)
	}

	clear(buf)
	if _, err := f.ReadAt(buf, 0); err != nil || !bytes.Equal(buf, want) {
		t.Errorf("read %q, %v", buf[:8], err)
	}
}
