package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"starling/store/object"
)

func TestIdentity(t *testing.T) {
	fs := vfs.NewMem()
	s := mustOpen(t, small(fs))
	first := s.meta.Identity()
	if first.ID == ([16]byte{}) || first.Boot != 1 || !first.Created || first.Clean || first.Cluster != ([16]byte{}) {
		t.Fatalf("new store is %+v", first)
	}
	wantError(t, s.meta.SetCluster([16]byte{}), ErrInvalid)

	cluster := [16]byte{1, 2}
	for range 2 { // The second call changes nothing.
		if err := s.meta.SetCluster(cluster); err != nil {
			t.Fatal(err)
		}
	}
	wantError(t, s.meta.SetCluster([16]byte{9}), ErrClusterSet)

	mustClose(t, s)
	for boot := uint64(2); boot < 5; boot++ {
		s := mustOpen(t, small(fs))
		want := Identity{ID: first.ID, Boot: boot, Cluster: cluster, Clean: true}
		if got := s.meta.Identity(); got != want {
			t.Errorf("store is %+v, want %+v", got, want)
		}
		wantError(t, s.meta.SetCluster([16]byte{9}), ErrClusterSet)
		mustClose(t, s)
	}

	other := openFor(t, small(vfs.NewMem()))
	if other.meta.Identity().ID == first.ID {
		t.Error("two stores have one ID")
	}
}

func TestMeta(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := mustOpen(t, small(fs))
	if b, err := s.meta.Load("map"); b != nil || err != nil {
		t.Errorf("a record never saved is %q, %v", b, err)
	}

	save := func(name, value string) {
		t.Helper()
		if err := s.meta.Save(name, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}

	save("map", "one")
	save("map", "two")
	save("empty", "")
	save(metaBoot, "not the boot counter")
	wantError(t, s.meta.Save("", nil), ErrInvalid)
	wantError(t, s.meta.Save(strings.Repeat("n", MaxMetaNameBytes+1), nil), ErrInvalid)

	// The record is durable when the call returns, regardless of the durability setting.
	crashed := openFor(t, small(crash(fs, 0, 1)))
	for name, want := range map[string]string{"map": "two", "empty": "", metaBoot: "not the boot counter"} {
		if b, err := crashed.meta.Load(name); err != nil || b == nil || string(b) != want {
			t.Errorf("record %s is %q, %v", name, b, err)
		}
	}

	if got := crashed.meta.Identity(); got.Boot != 2 || got.Clean {
		t.Errorf("after a crash the store is %+v", got)
	}
	mustClose(t, s)
}

func TestCrashIsRememberedAfterCleanShutdowns(t *testing.T) {
	live := vfs.NewCrashableMem()
	s := openFor(t, small(live))
	if got := s.meta.Identity().CrashBoot; got != 0 {
		t.Errorf("a new store reports a crash before boot %d", got)
	}

	fs := crash(live, 0, 1)
	for range 3 {
		s = mustOpen(t, small(fs))
		if got := s.meta.Identity(); got.CrashBoot != 2 {
			t.Errorf("the store is %+v, want a crash before boot 2", got)
		}
		mustClose(t, s)
	}
}

func TestClosedStoreRejectsCalls(t *testing.T) {
	s := mustOpen(t, small(vfs.NewMem()))
	w, err := s.Put(testRef(1, "k"), nil, object.Sibling{Value: []byte("v")})
	if err != nil {
		t.Fatal(err)
	}

	again, err := s.Merge(testRef(1, "k"), w.Object)
	if err != nil {
		t.Fatal(err)
	}

	mustClose(t, s)
	mustClose(t, s) // Close is idempotent.

	// Closing made both durable.
	if err := errors.Join(w.Wait(), again.Wait()); err != nil {
		t.Error(err)
	}

	_, err = s.Get(testRef(1, "k"))
	wantError(t, err, ErrClosed)
	_, err = s.Put(testRef(1, "k"), nil, object.Sibling{})
	wantError(t, err, ErrClosed)

	_, err = s.Merge(testRef(1, "k"), object.Object{})
	wantError(t, err, ErrClosed)
	_, err = s.Leaves(1)
	wantError(t, err, ErrClosed)

	_, err = s.meta.Load("m")
	wantError(t, err, ErrClosed)
	for _, err := range []error{s.meta.Save("m", nil), s.meta.SetCluster([16]byte{1}), s.DropPartition(1)} {
		wantError(t, err, ErrClosed)
	}

	seen := false
	for _, err := range s.Scan(1, object.Ref{}) {
		seen = true
		wantError(t, err, ErrClosed)
	}

	if !seen {
		t.Error("a scan of a closed store looks empty")
	}
}

// The store is closed during a scan whose callback writes. The writes are rejected, the scan
// completes, and only then does Close return.
func TestCloseWaitsForRunningScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := mustOpen(t, small(vfs.NewMem()))
		for i := range 10 {
			mustPut(t, s, testRef(1, key(i)), nil, "v")
		}

		closed := make(chan error, 1)
		n := 0
		for _, err := range s.Scan(1, object.Ref{}) {
			if err != nil {
				t.Fatal(err)
			}

			n++
			if n > 1 {
				continue
			}

			go func() { closed <- s.Close() }()
			synctest.Wait()
			_, err := s.Put(testRef(1, "new"), nil, object.Sibling{})
			wantError(t, err, ErrClosed)
			if len(closed) > 0 {
				t.Errorf("closed under a scan: %v", <-closed)
			}
		}

		if err := <-closed; err != nil || n != 10 {
			t.Errorf("scan of %d rows, close: %v", n, err)
		}
	})
}

func TestConcurrentSetClusterHasOneWinner(t *testing.T) {
	s := openFor(t, small(vfs.NewMem()))
	var wg sync.WaitGroup
	var won atomic.Int64
	for i := range 8 {
		wg.Go(func() {
			switch err := s.meta.SetCluster([16]byte{byte(i + 1)}); {
			case err == nil:
				won.Add(1)
			case !errors.Is(err, ErrClusterSet):
				t.Error(err)
			}
		})
	}

	wg.Wait()
	if won.Load() != 1 {
		t.Errorf("%d clusters were set", won.Load())
	}
}

func TestOpenRejectsLockedDirectory(t *testing.T) {
	fs := vfs.NewMem()
	s := mustOpen(t, small(fs))
	_, err := Open(small(fs))
	wantError(t, err, ErrLocked)
	mustPut(t, s, testRef(1, "k"), nil, "still works")
	mustClose(t, s)
	mustClose(t, mustOpen(t, small(fs)))
}

// TestLockedByProcess opens a directory on disk in this process and in another.
func TestLockedByProcess(t *testing.T) {
	const env = "STARLING_STORE_TEST_DIR"
	if dir := os.Getenv(env); dir != "" {
		_, err := Open(Options{Dir: dir, FreeFloorBytes: -1})
		if !errors.Is(err, ErrLocked) {
			t.Fatalf("error %v, want %v", err, ErrLocked)
		}
		return
	}

	dir := t.TempDir() + "/deep/data"
	s := mustOpen(t, Options{Dir: dir, FreeFloorBytes: -1})
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(exe, "-test.run=^TestLockedByProcess$")
	cmd.Env = append(os.Environ(), env+"="+dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("in the other process: %v\n%s", err, out)
	}

	t.Chdir(dir) // the same directory by another name
	_, err = Open(Options{Dir: ".", FreeFloorBytes: -1})
	wantError(t, err, ErrLocked)

	mustClose(t, s)
	s = mustOpen(t, Options{Dir: dir, FreeFloorBytes: -1})
	mustClose(t, s)
}

func TestUnknownFormat(t *testing.T) {
	for _, version := range []uint32{formatVersion - 1, formatVersion + 1} {
		fs := vfs.NewMem()
		s := mustOpen(t, small(fs))
		b := s.engine.db.NewBatch()
		setMeta(b, metaFormat, binary.BigEndian.AppendUint32(nil, version))
		s.engine.saveRows(b)
		mustClose(t, s)

		_, err := Open(small(fs))
		wantError(t, err, ErrFormat)
		if !strings.Contains(err.Error(), fmt.Sprintf("version %d", version)) {
			t.Errorf("the message does not name the version: %v", err)
		}
	}

	// A database of another program.
	fs := vfs.NewMem()
	db, err := pebble.Open(testDir, &pebble.Options{
		FS:                 fs,
		FormatMajorVersion: engineFormat,
		Merger:             leafMerger,
		Logger:             quiet,
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(db.Set([]byte("foreign"), []byte("row"), pebble.Sync), db.Close()); err != nil {
		t.Fatal(err)
	}

	_, err = Open(small(fs))
	wantError(t, err, ErrFormat)

	// A database that a newer engine wrote.
	fs = vfs.NewMem()
	mustClose(t, mustOpen(t, small(fs)))
	names, err := fs.List(testDir)
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range names {
		if stem, ok := strings.CutPrefix(name, "marker.format-version."); ok {
			from := fs.PathJoin(testDir, name)
			to := fs.PathJoin(testDir, "marker.format-version."+stem[:6]+".999")
			if err := fs.Rename(from, to); err != nil {
				t.Fatal(err)
			}
		}
	}

	_, err = Open(small(fs))
	wantError(t, err, ErrFormat)
}

// If damage prevents Open, the error says whether data is lost, and no data is deleted.
func TestDamagedEngineFiles(t *testing.T) {
	intact := vfs.NewCrashableMem()
	s := mustOpen(t, small(intact))
	mustPut(t, s, testRef(1, "k"), nil, "v")
	mustClose(t, s)

	names := filesWith(t, intact, "")
	newest := func(part string) (path string) {
		for _, name := range names {
			if strings.Contains(name, part) {
				path = name
			}
		}
		return path
	}

	remove := func(fs vfs.FS, path string) {
		if err := fs.Remove(path); err != nil {
			t.Fatal(err)
		}
	}

	for _, part := range []string{"marker.format-version", ".sst"} {
		fs := copyFS(intact)
		remove(fs, newest(part))
		tables := filesWith(t, fs, ".sst")
		if _, err := Open(small(fs)); !errors.Is(err, ErrCorrupt) {
			t.Errorf("without %s: %v, want ErrCorrupt", part, err)
		}
		if left := filesWith(t, fs, ".sst"); !slices.Equal(left, tables) {
			t.Errorf("without %s: of the tables %v, %v are left", part, tables, left)
		}
	}

	fs := copyFS(intact)
	options := newest("OPTIONS-")
	damage(t, fs, options, 0)
	_, err := Open(small(fs))
	wantError(t, err, ErrFormat)
	if errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), options) ||
		!strings.Contains(err.Error(), "delete the file") {
		t.Errorf("damaged options: %v", err)
	}

	remove(fs, options)
	wantValues(t, mustGet(t, openFor(t, small(fs)), testRef(1, "k")), "v")
}

// quiet is a silent Pebble logger, for databases that are opened without a store.
var quiet = engineLogger{&engine{log: slog.New(slog.DiscardHandler)}}

func TestBadOptions(t *testing.T) {
	for _, o := range []Options{
		{},
		{Dir: "d", Partitions: 3},
		{Dir: "d", Partitions: 2 * MaxPartitions},
		{Dir: "d", Partitions: -1},
		{Dir: "d", Durability: None + 1},
		{Dir: "d", CacheBytes: -1},
		{Dir: "d", MemtableBytes: 1},
		{Dir: "d", MemtableBytes: MaxMemtableBytes + 1},
		{Dir: "d", SyncEvery: -1},
	} {
		o.FS = vfs.NewMem()
		_, err := Open(o)
		wantError(t, err, ErrInvalid)
	}

	for d := range None + 1 {
		if got, err := ParseDurability(d.String()); err != nil || got != d {
			t.Errorf("%v parses as %v, %v", d, got, err)
		}
	}

	_, err := ParseDurability("fast")
	wantError(t, err, ErrInvalid)
}

// Memtables count against the cache's size, and must leave room for blocks.
func TestMemtablesLeaveRoomForBlocks(t *testing.T) {
	for _, c := range []struct{ cache, want int64 }{
		{1, MinMemtableBytes}, {64 << 20, 8 << 20}, {DefaultCacheBytes, 32 << 20}, {4 << 30, DefaultMemtableBytes},
	} {
		o, err := Options{Dir: testDir, CacheBytes: c.cache}.withDefaults()
		if err != nil || o.MemtableBytes != c.want {
			t.Errorf("cache of %d: memtables of %d, %v; want %d", c.cache, o.MemtableBytes, err, c.want)
		}
	}
}
