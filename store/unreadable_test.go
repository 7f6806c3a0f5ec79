package store

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/store/datatype"
	"starling/store/internal/disk"
	"starling/store/object"
)

// These tests state that a read error at startup loses nothing, and that the late merge of a log or
// a database undoes nothing. Source: docs/runbooks/KeysLost.md.

var (
	loggedRef  = testRef(1, "logged")
	purgedRef  = testRef(1, "purged")
	loggedHint = hintName{testTarget(1), testRef(2, "hinted")}
)

func replicatedOptions(fs vfs.FS) Options {
	o := healOptions(fs)
	o.HasReplicas = func(func(string) []byte) bool { return true }
	return o
}

func setRecord(t *testing.T, s *Store, tag uint64, changedMS int64) {
	t.Helper()
	_, err := s.records.Update(loggedRef, []uint64{tag}, func(int, []byte) []byte {
		return datatype.Record{ChangedMS: changedMS}.Append(nil)
	})
	mustSucceed(t, err)
}

// crashWithUnreplicatedRows returns the files of a store that has one key in a table. Its log holds
// loggedRef, two idempotency records, loggedHint, and then a key that fills a page.
func crashWithUnreplicatedRows(t *testing.T) *vfs.MemFS {
	live := vfs.NewCrashableMem()
	s := mustOpen(t, replicatedOptions(live))
	defer mustClose(t, s)

	mustPut(t, s, testRef(1, "flushed"), nil, "v")
	mustPut(t, s, purgedRef, nil, "v")
	if !deleteAndPurge(t, s, purgedRef, mustGet(t, s, purgedRef)) {
		t.Fatal("the key was not purged")
	}

	_, err := s.Merge(loggedRef, foreign(9, 1, "only here"))
	mustSucceed(t, err)
	setRecord(t, s, 1, 1)
	setRecord(t, s, 2, 1)
	mustMergeHint(t, s, loggedHint, foreign(9, 1, "v"))
	mustPut(t, s, testRef(1, "last"), nil, string(sectorValue(0))+"second page")

	time.Sleep(2 * disk.PositionsSyncInterval)
	synctest.Wait()
	return copyFS(live)
}

func deleteAndPurge(t *testing.T, s *Store, ref object.Ref, seen object.Object) (purged bool) {
	w, err := s.Put(ref, seen.Vector, object.Sibling{Tombstone: true})
	mustSucceed(t, err)
	mustSucceed(t, s.Persist(t.Context(), []PersistKey{{Ref: ref}}))

	purged, _, err = s.Purge(ref, w.Object.Hash(ref.Bucket, ref.Key))
	mustSucceed(t, err)
	return purged
}

// forEachUnreadableFile runs a test with an unreadable log, and with unreadable manifests.
func forEachUnreadableFile(t *testing.T, test func(*testing.T, *sectorFS)) {
	for _, part := range []string{".log", disk.MirrorPrefix} {
		t.Run(part, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fs := &sectorFS{FS: crashWithUnreplicatedRows(t)}
				b := content(t, fs, lastFileWith(t, fs, part))
				if part == ".log" {
					b = b[:64]
				}

				fs.failAt(b[len(b)-64:])
				test(t, fs)
			})
		})
	}
}

func lastFileWith(t *testing.T, fs vfs.FS, part string) string {
	return slices.Max(slices.DeleteFunc(filesWith(t, fs, ""), func(path string) bool {
		return !strings.Contains(path, part)
	}))
}

func wantUnreplicatedRows(t *testing.T, s *Store) {
	t.Helper()
	mustSucceed(t, s.repairer.RereadLostKeys(t.Context(), noneDropped))
	wantValues(t, mustGet(t, s, loggedRef), "only here")
	wantValues(t, mustGet(t, s, testRef(1, "flushed")), "v")
	checkPartition(t, s, 1)
	if slices.Contains(values(mustGet(t, s, purgedRef)), "v") { // The tombstone may return.
		t.Error("a purged value has returned")
	}

	record, err := s.records.Get(loggedRef, 1)
	if n := len(checkHints(t, s)); n != 1 || record == nil || s.lost.HasRereadable() {
		t.Fatalf("%d hints, record %x (%v), rereadable: %v", n, record, err, s.lost.HasRereadable())
	}
}

func TestUnreadableFileIsMergedWhenTheErrorPasses(t *testing.T) {
	forEachUnreadableFile(t, func(t *testing.T, fs *sectorFS) {
		s := mustOpen(t, replicatedOptions(fs))
		mustSucceed(t, s.AcknowledgeLogLoss())
		mustClose(t, s)

		s = openFor(t, replicatedOptions(fs))
		wantError(t, s.repairer.RereadLostKeys(t.Context(), noneDropped), syscall.EIO)
		wantValues(t, mustGet(t, s, loggedRef))
		wantError(t, s.DropPartition(1), ErrCorrupt)
		_, err := s.BucketNames()
		wantError(t, err, ErrCorrupt)

		setRecord(t, s, 2, 5) // Counters and maps stay writable.
		fs.bad.Store(nil)
		wantUnreplicatedRows(t, s)
		if got, _ := s.records.Get(loggedRef, 2); !bytes.Equal(got, datatype.Record{ChangedMS: 5}.Append(nil)) {
			t.Errorf("the newer record was replaced by %x", got)
		}
	})
}

func TestUnreadableFileDoesNotUndoARemoval(t *testing.T) {
	for _, removal := range []string{"delete", "drop", "accept"} {
		t.Run(removal, func(t *testing.T) {
			forEachUnreadableFile(t, func(t *testing.T, fs *sectorFS) {
				s := openFor(t, replicatedOptions(fs))
				if removal == "accept" {
					mustSucceed(t, s.lost.Accept())
				} else if removal == "delete" && deleteAndPurge(t, s, loggedRef, foreign(9, 1, "")) {
					t.Error("the tombstone was purged")
				}

				before := mustGet(t, s, loggedRef)
				endReadError(t, s, fs, func(string) bool { return removal == "drop" })
				wantValues(t, mustGet(t, s, loggedRef), values(before)...)
				if files := fmt.Sprint(filesWith(t, fs, "")); strings.Contains(files, disk.UnreadablePrefix) {
					t.Errorf("the file is still among %s", files)
				}
			})
		})
	}
}

func TestUnreadableFileSurvivesACrashAtEveryStep(t *testing.T) {
	forEachUnreadableFile(t, func(t *testing.T, fs *sectorFS) {
		mem := fs.FS.(*vfs.MemFS)
		var mu sync.Mutex
		var crashes []*vfs.MemFS
		fs.FS = errorfs.Wrap(lockedReuseFS{mem, &mu}, errorfs.InjectorFunc(func(op errorfs.Op) error {
			mu.Lock()
			defer mu.Unlock()

			switch op.Kind {
			case errorfs.OpFileSync, errorfs.OpFileSyncData:
				crashes = append(crashes, crash(mem, 0, 1))
			case errorfs.OpRename, errorfs.OpRemove, errorfs.OpRemoveAll:
				crashes = append(crashes, copyFS(mem))
			}
			return nil
		}))

		s := mustOpen(t, replicatedOptions(fs))
		endReadError(t, s, fs, noneDropped)
		mustClose(t, s)

		for _, crashed := range crashes {
			func() {
				s := mustOpen(t, replicatedOptions(crashed))
				defer mustClose(t, s)
				wantUnreplicatedRows(t, s)
			}()
		}
	})
}

func TestPartlyReadableLogIsMergedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := &sectorFS{FS: crashWithUnreplicatedRows(t)}
		fs.failAt([]byte("only here"))
		s := openFor(t, replicatedOptions(fs))
		wantError(t, s.repairer.RereadLostKeys(t.Context(), noneDropped), syscall.EIO)

		fs.failAt([]byte("second page"))
		wantError(t, s.repairer.RereadLostKeys(t.Context(), noneDropped), syscall.EIO)
		wantValues(t, mustGet(t, s, loggedRef), "only here")

		ref := loggedHint.ref
		_, err := s.hints.Drop(loggedHint.target, ref, foreign(9, 1, "v").Hash(ref.Bucket, ref.Key))
		mustSucceed(t, err)
		wantError(t, s.repairer.RereadLostKeys(t.Context(), noneDropped), syscall.EIO)
		if len(checkHints(t, s)) > 0 {
			t.Error("a delivered hint has returned, although no page has become readable")
		}
	})
}

// A truncated manifest could name outdated tables.
func TestTruncatedManifestIsReplacedByAMirrorThatBecomesReadable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := &sectorFS{FS: crashWithUnreplicatedRows(t)}
		manifest := lastFileWith(t, fs, "/"+disk.ManifestPrefix)
		b := content(t, fs, manifest)
		replaceFile(t, fs, manifest, bytes.Clone(b[:len(b)-1])) // A write may overwrite its buffer.
		fs.failAt(b[len(b)-64:])

		s := openFor(t, replicatedOptions(fs))
		wantError(t, s.repairer.RereadLostKeys(t.Context(), noneDropped), syscall.EIO)
		fs.bad.Store(nil)
		wantUnreplicatedRows(t, s)
	})
}

// The store crashes before it has recorded the position of a new log, and cannot read the previous
// log at the next start.
func TestReadErrorDoesNotMakeANewLogForeign(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := &sectorFS{FS: crashWithUnreplicatedRows(t)}
		last := lastFileWith(t, fs, ".log")
		mustSucceed(t, disk.WriteFile(fs, fs.PathJoin(fs.PathDir(last), "000999.log"), nil))
		fs.failAt(content(t, fs, last)[:64])

		openFor(t, replicatedOptions(fs))
		for _, path := range filesWith(t, fs, "") {
			if strings.Contains(path, disk.ForeignPrefix) {
				t.Errorf("%s will never be merged", path)
			}
		}
	})
}

// openWithUnreadableManifests calls harm with the path of the log, and then opens the store while
// its manifests are unreadable.
func openWithUnreadableManifests(t *testing.T, harm func(fs vfs.FS, log string)) (*Store, *sectorFS) {
	fs := &sectorFS{FS: crashWithUnreplicatedRows(t)}
	harm(fs, lastFileWith(t, fs, ".log"))

	b := content(t, fs, lastFileWith(t, fs, disk.MirrorPrefix))
	fs.failAt(b[len(b)-64:])
	return openFor(t, replicatedOptions(fs)), fs
}

func TestUnreadableDatabaseIsMergedDespiteADamagedLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, fs := openWithUnreadableManifests(t, func(fs vfs.FS, log string) {
			damage(t, fs, log, int64(bytes.Index(content(t, fs, log), []byte("second page"))))
		})

		fs.bad.Store(nil)
		wantUnreplicatedRows(t, s)
	})
}

func TestUnreadableDatabaseIsMergedWithoutItsLog(t *testing.T) {
	for _, isReplaced := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s, fs := openWithUnreadableManifests(t, func(fs vfs.FS, log string) {
				mustSucceed(t, fs.Remove(log))
				if isReplaced {
					other := crashWithUnreplicatedRows(t)
					replaceFile(t, fs, log, bytes.Clone(content(t, other, lastFileWith(t, other, ".log"))))
				}
			})

			endReadError(t, s, fs, noneDropped)
			wantValues(t, mustGet(t, s, testRef(1, "flushed")), "v")
			wantValues(t, mustGet(t, s, loggedRef))
		})
	}
}

func TestUnreadableLogDoesNotHoldBackItsDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, fs := openWithUnreadableManifests(t, func(vfs.FS, string) {})

		fs.failAt([]byte("only here"))
		wantError(t, s.repairer.RereadLostKeys(t.Context(), noneDropped), syscall.EIO)
		wantValues(t, mustGet(t, s, testRef(1, "flushed")), "v")
		if !s.lost.MayReread(loggedRef) {
			t.Error("the keys in the log may be purged")
		}

		fs.bad.Store(nil)
		wantUnreplicatedRows(t, s)
	})
}

// The log is too new to have a recorded position, so only its replay finds the read error.
func TestUnlistedLogDoesNotHoldBackItsDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, fs := openWithUnreadableManifests(t, func(fs vfs.FS, log string) {
			mustSucceed(t, disk.WriteFile(fs, fs.PathJoin(fs.PathDir(log), "000999.log"), []byte("the newest log")))
		})

		fs.failAt([]byte("the newest log"))
		wantError(t, s.repairer.RereadLostKeys(t.Context(), noneDropped), syscall.EIO)
		wantValues(t, mustGet(t, s, testRef(1, "flushed")), "v")
		wantValues(t, mustGet(t, s, loggedRef), "only here")
	})
}

// The keys that an earlier attempt has merged may have been deleted and purged since.
func TestDetachedLogRestoresOnlyTheRemainingRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, fs := openWithUnreadableManifests(t, func(vfs.FS, string) {})
		remaining := newLostList()
		remaining.setAside = []gap{allHints}
		for name := range s.lost.records() {
			mustSucceed(t, s.lost.save(name, remaining.encode()))
		}

		fs.failAt([]byte("second page"))
		wantError(t, s.repairer.RereadLostKeys(t.Context(), noneDropped), syscall.EIO)
		if n := len(checkHints(t, s)); n != 1 {
			t.Errorf("%d hints were restored, want 1", n)
		}
		wantValues(t, mustGet(t, s, loggedRef))
	})
}
