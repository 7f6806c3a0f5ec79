package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/store/internal/disk"
	"starling/store/internal/keys"
	"starling/store/object"
)

// The old store of these tests has today's rows under another version number. Half of its keys are
// in a table, and the others only in its log. Its conversion adds a prefix to each key.
const (
	oldVersion    = formatVersion - 1
	oldKeys       = 200
	oldPartitions = 4
	foreignFile   = "operator.log"
)

var oldTarget = [16]byte{7}

func oldRef(i int) object.Ref { return testRef(uint32(i%oldPartitions), key(i)) }

func convertedRef(ref object.Ref) object.Ref {
	ref.Key = "new-" + ref.Key
	return ref
}

func convertOptions(fs vfs.FS) Options {
	return Options{
		Dir:                 testDir,
		FS:                  fs,
		CacheBytes:          1 << 20,
		MemtableBytes:       1 << 20,
		HintsMaxBytes:       1 << 20,
		HintsMaxTargetBytes: 1 << 20,
		HasReplicas:         func(func(string) []byte) bool { return true },
	}
}

// newOldDirectory returns the files that a killed store of oldVersion has left, and its identity.
func newOldDirectory(t *testing.T, isTracked bool) (*vfs.MemFS, Identity) {
	fs := vfs.NewCrashableMem()
	o := convertOptions(fs)
	o.tuneEngine = withBlockSize(256)
	s := openFor(t, o)
	check(t, s.Meta().SetCluster([16]byte{1}))
	check(t, s.Meta().Save("map", []byte("old")))

	for i := range oldKeys {
		if i == oldKeys/2 {
			check(t, s.flush())
		}
		mustMerge(t, s, oldRef(i), foreign(1, 2, key(i)))
	}
	mustMerge(t, s, oldRef(0), foreign(1, 4, key(0))) // This key is in both.

	_, err := s.Hints().Merge(oldTarget, oldRef(0), foreign(2, 2, "hint"))
	check(t, err)

	var records pebble.Batch
	for _, row := range s.meta.rows() {
		if bytes.Equal(row.key, keys.Meta(keys.ScopeStore, metaFormat)) {
			row.value = binary.BigEndian.AppendUint32(nil, oldVersion)
			check(t, s.engine.db.Set(row.key, row.value, pebble.Sync))
		}
		check(t, records.Set(row.key, row.value, nil))
	}
	check(t, s.dir.SaveRecords(records.Repr()))

	// Only Close may save the positions again, so the store's own loop has to end first.
	s.cancel()
	s.engine.tasks.Wait()
	check(t, s.dir.SavePositions())

	old := copyFS(fs)
	for name := range readFiles(t, old) {
		isTracking := strings.HasPrefix(name, disk.PositionsName) || strings.HasPrefix(name, disk.RecordsName) ||
			strings.HasPrefix(name, disk.MirrorPrefix)
		if isTracking && !isTracked {
			check(t, old.Remove(old.PathJoin(testDir, name)))
		}
	}
	check(t, disk.WriteFile(old, old.PathJoin(testDir, foreignFile), []byte("not ours")))
	return old, s.Meta().Identity()
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// readFiles returns the contents of the files in the data directory, apart from the lock.
func readFiles(t *testing.T, fs vfs.FS) map[string]string {
	t.Helper()
	names, err := fs.List(testDir)
	check(t, err)

	files := map[string]string{}
	for _, name := range names {
		f, err := fs.Open(fs.PathJoin(testDir, name))
		check(t, err)
		if info, _ := f.Stat(); !info.IsDir() && name != "LOCK" {
			b, err := io.ReadAll(f)
			check(t, err)
			files[name] = string(b)
		}
		check(t, f.Close())
	}
	return files
}

func hasEntry(fs vfs.FS, name string) bool {
	_, err := fs.Stat(fs.PathJoin(testDir, name))
	return err == nil
}

func planPrefix(old OldStore) (Conversion, error) {
	return Conversion{
		Identity: Identity{
			ID:      [16]byte(old.Own[metaID]),
			Cluster: [16]byte(old.Own[metaCluster]),
			Boot:    binary.BigEndian.Uint64(old.Own[metaBoot]),
		},
		Sequence: binary.BigEndian.Uint64(old.Own[metaSequence]),
		Records:  map[string][]byte{"map": append([]byte("new-"), old.Records["map"]...)},
		Kinds:    []byte{keys.KindData, keys.KindHint},
		Notes:    func() []string { return []string{"Keys have a prefix."} },
		Row: func(w *RowWriter, key, value []byte) error {
			o, err := decode(value)
			if err != nil {
				return err
			}
			if target, ref, err := keys.ParseHint(key); err == nil {
				return w.Hint(target, convertedRef(ref), o)
			}

			ref, _ := keys.ParseData(key)
			return w.Object(convertedRef(ref), o)
		},
	}, nil
}

// convertAndOpen converts the directory, checks the new store's metadata, and returns the store and
// the number of keys that it lacks.
func convertAndOpen(t *testing.T, fs vfs.FS, old Identity) (s *Store, missing int) {
	t.Helper()
	o := convertOptions(fs)
	o.HintsMaxBytes, o.HintsMaxTargetBytes = 0, 0
	check(t, Convert(t.Context(), o, planPrefix))
	if hasEntry(fs, disk.WorkName) || readFiles(t, fs)[foreignFile] != "not ours" {
		t.Error("the work directory remains, or a foreign file has changed")
	}

	s = mustOpen(t, o)
	id := s.Meta().Identity()
	if id.ID != old.ID || id.Cluster != old.Cluster || id.Boot <= old.Boot || id.CrashBoot <= old.Boot {
		t.Errorf("the identity %+v has become %+v", old, id)
	}
	if record, _ := s.Meta().Load("map"); string(record) != "new-old" {
		t.Errorf("the record is %q", record)
	}

	missing = oldKeys
	for p := range uint32(oldPartitions) {
		for ref, o := range checkPartition(t, s, p) {
			wantValues(t, o, strings.TrimPrefix(ref.Key, "new-"))
			missing--
		}
	}
	return s, missing
}

// wantWhole checks that the directory converts without loss.
func wantWhole(t *testing.T, fs vfs.FS, old Identity) {
	t.Helper()
	s, missing := convertAndOpen(t, fs, old)
	defer mustClose(t, s)

	hint, _, err := s.engine.read(keys.AppendHint(nil, oldTarget, convertedRef(oldRef(0))))
	check(t, err)
	wantValues(t, hint, "hint")
	if missing > 0 || s.LogLoss() != "" {
		t.Errorf("%d keys are missing, and the loss is %q", missing, s.LogLoss())
	}

	// The old store had reserved one block of sequence numbers.
	if dot := mustPut(t, s, testRef(0, "later"), nil, "x").Dot; dot.Seq <= 1<<16 {
		t.Errorf("the sequence has gone back to %d", dot.Seq)
	}
}

func TestConvertSurvivesEveryCrash(t *testing.T) {
	for _, isTracked := range []bool{true, false} {
		t.Run(fmt.Sprint("tracked=", isTracked), func(t *testing.T) {
			fs, id := newOldDirectory(t, isTracked)
			before := readFiles(t, fs)

			// Each operation is followed by a power failure, a partial one, and a kill.
			var mu sync.Mutex
			var images []*vfs.MemFS
			seen := map[string]bool{}
			cut := errorfs.InjectorFunc(func(op errorfs.Op) error {
				mu.Lock()
				defer mu.Unlock()

				for _, keptPercent := range []int{0, 50, 100} {
					if op.Kind.ReadOrWrite() == errorfs.OpIsRead {
						break
					}
					if image := crash(fs, keptPercent, uint64(len(images))); !seen[image.String()] {
						seen[image.String()] = true
						images = append(images, image)
					}
				}
				return nil
			})
			check(t, Convert(t.Context(), convertOptions(errorfs.Wrap(fs, cut)), planPrefix))

			states := map[string]int{}
			for _, image := range append(images, crash(fs, 0, 1)) {
				states[stateForOldRelease(t, image, before)]++
				wantWhole(t, image, id)
				if t.Failed() {
					t.Fatalf("after a crash, the files are now\n%s", image)
				}
			}

			if states["unchanged"] == 0 || states["refused"] == 0 || !isTracked && states["converted"] > 0 {
				t.Errorf("an old release would find these states: %v", states)
			}
		})
	}
}

// stateForOldRelease returns what an old release would find. It must be the old store, files that
// Pebble refuses, or the complete new store.
func stateForOldRelease(t *testing.T, fs *vfs.MemFS, before map[string]string) string {
	if maps.Equal(readFiles(t, fs), before) {
		return "unchanged"
	}
	if _, err := pebble.Peek(testDir, fs); err != nil && strings.Contains(err.Error(), "unknown format") {
		return "refused"
	}

	s := mustOpen(t, convertOptions(copyFS(fs)))
	defer mustClose(t, s)
	wantValues(t, mustGet(t, s, convertedRef(oldRef(1))), key(1))
	return "converted"
}

// The old release may run again after an interrupted conversion.
func TestConvertDiscardsStaleOutput(t *testing.T) {
	fs, id := newOldDirectory(t, true)
	o := convertOptions(fs)
	o.Dir = fs.PathJoin(testDir, disk.WorkName, "new")
	stale := mustOpen(t, o)
	mustMerge(t, stale, testRef(0, "deleted since"), foreign(1, 2, "stale"))
	mustClose(t, stale)

	wantWhole(t, fs, id)
}

// limitedFS reports a fixed amount of free space.
type limitedFS struct {
	vfs.FS
	free uint64
}

func (f limitedFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: f.free, TotalBytes: 1 << 40}, nil
}

func TestConvertFailsCleanly(t *testing.T) {
	// fail makes the operations on files with a suffix fail, once the first row has been converted.
	var isCopying atomic.Bool
	fail := func(kind errorfs.OpReadWrite, suffix string, err error) func(vfs.FS) vfs.FS {
		return func(fs vfs.FS) vfs.FS {
			return errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
				isIO := slices.Contains([]errorfs.OpKind{errorfs.OpFileWrite, errorfs.OpFileReadAt}, op.Kind)
				if isIO && op.Kind.ReadOrWrite() == kind && strings.HasSuffix(op.Path, suffix) && isCopying.Load() {
					return err
				}
				return nil
			}))
		}
	}

	for _, c := range []struct {
		name    string
		wrap    func(vfs.FS) vfs.FS
		want    error
		message string
	}{
		{"too little space", func(fs vfs.FS) vfs.FS { return limitedFS{fs, 20 << 20} }, ErrDiskFull,
			"needs 35 MiB of free space, but only 20 MiB are free"},
		{"no space for the log", fail(errorfs.OpIsWrite, ".log", syscall.ENOSPC), ErrDiskFull, "filled up"},
		{"no space for any file", fail(errorfs.OpIsWrite, "", syscall.ENOSPC), ErrDiskFull, "filled up"},
		{"read error", fail(errorfs.OpIsRead, ".sst", syscall.EIO), syscall.EIO, ""},
		{"stopped", func(fs vfs.FS) vfs.FS { return fs }, context.Canceled, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			fs, id := newOldDirectory(t, true)
			before := readFiles(t, fs)
			isCopying.Store(false)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			rows := 0
			err := Convert(ctx, convertOptions(c.wrap(fs)), func(old OldStore) (Conversion, error) {
				plan, err := planPrefix(old)
				convertRow := plan.Row
				plan.Row = func(w *RowWriter, key, value []byte) error {
					isCopying.Store(true)
					if rows++; c.want == context.Canceled {
						cancel()
					}
					return convertRow(w, key, value)
				}
				return plan, err
			})

			wantError(t, err, c.want)
			if !strings.Contains(err.Error(), c.message) || c.want == context.Canceled && rows > 2 {
				t.Errorf("after %d rows, the error is %q", rows, err)
			}
			if !maps.Equal(readFiles(t, fs), before) || hasEntry(fs, disk.WorkName) {
				t.Errorf("the directory has changed:\n%s", fs)
			}
			wantWhole(t, copyFS(fs), id)
		})
	}
}

func TestConvertNeedsTheLock(t *testing.T) {
	fs, _ := newOldDirectory(t, true)
	lock, err := pebble.LockDirectory(testDir, fs)
	check(t, err)
	defer lock.Close()

	wantError(t, Convert(t.Context(), convertOptions(fs), planPrefix), ErrLocked)
}

func TestConvertCarriesDamageAsALoss(t *testing.T) {
	remove := func(pattern string) func(*testing.T, vfs.FS) {
		return func(t *testing.T, fs vfs.FS) {
			for name := range readFiles(t, fs) {
				if strings.Contains(name, pattern) {
					check(t, fs.Remove(fs.PathJoin(testDir, name)))
				}
			}
		}
	}

	for _, c := range []struct {
		name       string
		harm       func(*testing.T, vfs.FS)
		maxMissing int
	}{
		{"lost log", remove(".log"), oldKeys / 2},
		{"lost positions", remove(disk.PositionsName), 0},
		{"lost table", remove(".sst"), oldKeys},
		{"lost manifests", func(t *testing.T, fs vfs.FS) {
			remove(disk.ManifestPrefix+"0")(t, fs)
			remove(disk.MirrorPrefix)(t, fs)
		}, oldKeys},
		{"damaged block", func(t *testing.T, fs vfs.FS) {
			damage(t, fs, filesWith(t, fs, ".sst")[0], 1000) // The data rows come first.
		}, oldKeys / oldPartitions},
		{"earlier loss", func(t *testing.T, fs vfs.FS) {
			check(t, disk.WriteFile(fs, fs.PathJoin(testDir, "LOST-WRITES"), []byte("lost")))
		}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			fs, id := newOldDirectory(t, true)
			c.harm(t, fs)
			check(t, disk.WriteFile(fs, fs.PathJoin(testDir, foreignFile), []byte("not ours")))
			before := readFiles(t, fs)

			s, missing := convertAndOpen(t, fs, id)
			defer mustClose(t, s)
			if s.LogLoss() == "" || missing > c.maxMissing {
				t.Errorf("%d keys are missing, and the loss is %q", missing, s.LogLoss())
			}

			kept, _ := fs.List(fs.PathJoin(testDir, "set-aside-before-conversion"))
			if len(kept) != len(before)-1 {
				t.Errorf("only %q are kept of %q", kept, slices.Sorted(maps.Keys(before)))
			}
		})
	}
}

func TestConvertLeavesTheCurrentFormatAlone(t *testing.T) {
	fs := vfs.NewMem()
	mustNotPlan := func(OldStore) (Conversion, error) { return Conversion{}, ErrInvalid }
	check(t, Convert(t.Context(), convertOptions(fs), mustNotPlan))
	mustClose(t, mustOpen(t, convertOptions(fs)))
	check(t, Convert(t.Context(), convertOptions(fs), mustNotPlan))

	// Without the copy of the records, only the rows tell the format.
	check(t, fs.Remove(fs.PathJoin(testDir, disk.RecordsName+"-0")))
	check(t, fs.Remove(fs.PathJoin(testDir, disk.RecordsName+"-1")))
	check(t, Convert(t.Context(), convertOptions(fs), mustNotPlan))
	mustClose(t, mustOpen(t, convertOptions(fs)))
}

func TestConvertLogsItsNotes(t *testing.T) {
	fs, _ := newOldDirectory(t, true)
	var log bytes.Buffer
	o := convertOptions(fs)
	o.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	check(t, Convert(t.Context(), o, planPrefix))

	if !strings.Contains(log.String(), "Keys have a prefix.") {
		t.Errorf("the warnings are %q", &log)
	}
}
