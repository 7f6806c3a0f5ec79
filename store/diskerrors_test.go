package store

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/internal/skiptest"
	"starling/store/internal/disk"
	"starling/store/object"
)

// These tests state how the store handles errors of the file system. They model what real file
// systems do: btrfs returns EIO for a block with a wrong checksum, and XFS fails every operation
// after a device error.

func mustSucceed(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// sectorFS fails the reads that would return certain bytes, so the fault follows a renamed file.
type sectorFS struct {
	vfs.FS
	bad atomic.Pointer[[]byte]
}

type sectorFile struct {
	vfs.File
	fs       *sectorFS
	position int64
}

func (fs *sectorFS) failAt(part []byte) { fs.bad.Store(&part) }

func (fs *sectorFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil {
		return nil, err
	}
	return &sectorFile{File: f, fs: fs}, nil
}

func (f *sectorFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if bad := f.fs.bad.Load(); bad != nil && bytes.Contains(p[:n], *bad) {
		return 0, syscall.EIO
	}
	return n, err
}

func (f *sectorFile) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, f.position)
	f.position += int64(n)
	return n, err
}

// Pebble reads the newest OPTIONS file that is left.
func TestBadSectorInOptionsThatACrashHasBroughtBack(t *testing.T) {
	intact, _, _ := crashedStore(t, "v")
	synctest.Test(t, func(t *testing.T) {
		fs := &sectorFS{FS: copyFS(intact)}
		files := filesWith(t, fs, "")
		options := files[slices.IndexFunc(files, func(name string) bool { return strings.Contains(name, "OPTIONS-") })]
		mustSucceed(t, vfs.Copy(fs, options, fs.PathJoin(testDir, "OPTIONS-000001")))
		markBadSectors(t, fs, []string{"OPTIONS-"})

		s, err := Open(small(fs))
		mustSucceed(t, err)
		mustClose(t, s)
	})
}

func TestBadSectorOutsideTheTables(t *testing.T) {
	intact, _, _ := crashedStore(t, "v")
	const all = flushedKeys + loggedKeys
	for _, c := range []struct {
		files   string
		hasCopy bool
	}{
		{"/MANIFEST-", true}, {"mirror-", true}, {"OPTIONS-", true},
		{"POSITIONS-0", true}, {"POSITIONS-1", true}, {"RECORDS-0", true}, {"RECORDS-1", true},
		{".log", false}, {"POSITIONS-", false}, {"/MANIFEST- mirror-", false},
	} {
		for _, hasReplicas := range []bool{false, true} {
			t.Run(fmt.Sprint(c.files, " ", hasReplicas), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					fs := &sectorFS{FS: copyFS(intact)}
					before := filesWith(t, fs, "")
					markBadSectors(t, fs, strings.Fields(c.files))

					o := small(fs)
					o.HasReplicas = func(func(string) []byte) bool { return hasReplicas }
					s, err := Open(o)
					if !c.hasCopy && !hasReplicas {
						wantError(t, err, syscall.EIO)
						after := filesWith(t, fs, "")
						if errors.Is(err, ErrCorrupt) || !slices.Equal(before, after) {
							t.Errorf("%v: the files %v became %v", err, before, after)
						}
						return
					}

					mustSucceed(t, err)
					defer mustClose(t, s)

					wantError(t, s.Stats().DiskError, syscall.EIO)
					n := len(checkPartition(t, s, 1))
					if (s.LogLoss() == "") != c.hasCopy || c.hasCopy && n != all {
						t.Errorf("%d keys are left, and the loss is %q", n, s.LogLoss())
					}

					files := fmt.Sprint(filesWith(t, fs, ""))
					if c.files == ".log" && (n < all-35 || !strings.Contains(files, disk.UnreadablePrefix)) {
						t.Errorf("%d keys are left in the files %s", n, files)
					}
				})
			})
		}
	}
}

// markBadSectors makes the start of each file unreadable whose path contains one of parts.
func markBadSectors(t *testing.T, fs *sectorFS, parts []string) {
	mark := []byte("bad sector")
	for _, path := range filesWith(t, fs, "") {
		if slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(path, part) }) {
			b := content(t, fs, path)
			copy(b, mark)
			replaceFile(t, fs, path, b)
		}
	}
	fs.failAt(mark)
}

const sectorKeys = 5

func sectorValue(i int) []byte { return noise(uint64(i), 4<<10) }

// storeWithSectors returns the files of a store in which each key has a block of its own.
func storeWithSectors(t *testing.T) *sectorFS {
	fs := &sectorFS{FS: vfs.NewMem()}
	s := mustOpen(t, healOptions(fs))
	for i := range sectorKeys {
		mustPut(t, s, testRef(1, key(i)), nil, string(sectorValue(i)))
	}
	mustClose(t, s)
	return fs
}

func TestBriefReadErrorNeedsNoRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := storeWithSectors(t)
		fs.failAt(sectorValue(2)[100:120])
		s := openFor(t, healOptions(fs))
		_, err := s.Get(testRef(1, key(2)))
		wantError(t, err, syscall.EIO)

		time.Sleep(readErrorGrace - time.Second)
		fs.bad.Store(nil)
		time.Sleep(readErrorGrace)
		if st := s.Stats(); st.Unrepaired || st.Corruptions > 0 || st.DiskError == nil {
			t.Errorf("the statistics are %+v", st)
		}
		wantValues(t, mustGet(t, s, testRef(1, key(2))), string(sectorValue(2)))
	})
}

func TestLostKeysReturnWhenAReadErrorPasses(t *testing.T) {
	for name, bad := range map[string][]byte{
		"one block":    sectorValue(2)[100:120],
		"whole tables": []byte("\xf0\x9f\xaa\xb3\xf0\x9f\xaa\xb3"), // the magic number in Pebble's footer
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { testReread(t, bad) }) })
	}
}

func testReread(t *testing.T, bad []byte) {
	fs := storeWithSectors(t)
	ref := testRef(1, key(2))
	isDropped := func(string) bool { return false }

	// Only the table with the keys is affected, and not the tables that the repair writes.
	var table string
	for _, path := range filesWith(t, fs, ".sst") {
		if b := content(t, fs, path); bytes.Contains(b, sectorValue(2)[100:120]) {
			end := bytes.Index(b, bad) + len(bad)
			table = path
			fs.failAt(b[end-40 : end])
		}
	}

	s := mustOpen(t, healOptions(fs))
	defer func() { mustClose(t, s) }()

	_, err := s.Get(ref)
	wantError(t, err, ErrCorrupt)
	time.Sleep(2 * readErrorGrace)
	for _, group := range s.repairer.Damaged() {
		mustSucceed(t, repair(t, s, group, noCopy, nil))
	}

	mustClose(t, s)
	s = mustOpen(t, healOptions(fs))
	wantError(t, s.repairer.RereadLostKeys(t.Context(), isDropped), syscall.EIO)
	if !s.lost.Has(ref) {
		t.Fatalf("the key is not reported as lost while %s is unreadable", table)
	}

	// The returning value would undo each of these operations.
	_, err = s.Put(ref, nil, object.Sibling{Value: []byte("new")})
	wantError(t, err, ErrCorrupt)
	wantError(t, s.DropPartition(1), ErrCorrupt)
	if purged, _, err := s.Purge(ref, 0); purged || err != nil {
		t.Errorf("Purge returns %v, %v", purged, err)
	}

	fs.bad.Store(nil)
	mustSucceed(t, s.repairer.RereadLostKeys(t.Context(), isDropped))
	wantValues(t, mustGet(t, s, ref), string(sectorValue(2)))

	named, unnamed := s.lost.List()
	if n := len(checkPartition(t, s, 1)); n != sectorKeys || len(named)+len(unnamed) > 0 {
		t.Errorf("%d keys are left; %v and %v are lost", n, named, unnamed)
	}
	if files := fmt.Sprint(filesWith(t, fs, "")); strings.Contains(files, beforeRepairPrefix) {
		t.Errorf("the checkpoint is still among %s", files)
	}
}

func TestOpenWaitsBeforeItDiscardsUnreadableHints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := vfs.NewMem()
		s := mustOpen(t, healOptions(mem))
		mustMergeHint(t, s, hintName{testTarget(1), testRef(1, key(0))}, foreign(9, 1, "v"))
		mustClose(t, s)

		var isFailing atomic.Bool
		isFailing.Store(true)
		time.AfterFunc(readErrorGrace/2, func() { isFailing.Store(false) })
		s = openFor(t, healOptions(failing(mem, &isFailing, syscall.EIO, func(op errorfs.Op) bool {
			return onTable(op) && op.Kind == errorfs.OpFileReadAt
		})))

		time.Sleep(2 * readErrorGrace)
		if n := len(checkHints(t, s)); n != 1 {
			t.Errorf("%d hints are left", n)
		}
	})
}

// A scan takes keys for readable while their blocks are cached. One failed attempt must be enough
// to correct that for all keys.
func TestRepairRescansAfterItFindsMoreDamage(t *testing.T) {
	s := openFor(t, small(damagedStore(t, 0.005)))
	scrubAll(t, s)
	unreadable, _, err := s.repairer.ScanDamage(t.Context(), 0, nil)
	if err != nil || len(unreadable) < 2 {
		t.Fatal(unreadable, err)
	}

	s.repairer.scans.with(0, func(scan *damageScan) {
		for _, ref := range unreadable {
			scan.keys[ref] = false
		}
	})
	wantError(t, repair(t, s, []uint32{0}, noCopy, nil), ErrCorrupt)
	mustSucceed(t, repair(t, s, []uint32{0}, noCopy, nil))
}

func TestFailedInspectionIsReportedAndRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isDead atomic.Bool
		s := openFor(t, healOptions(failing(storeWithSectors(t), &isDead, syscall.EIO, onTable)))
		synctest.Wait() // A compaction must not replace the table that the first read opens.
		mustGet(t, s, testRef(1, key(0)))
		synctest.Wait()

		isDead.Store(true)
		_, err := s.Get(testRef(1, key(2)))
		wantError(t, err, syscall.EIO)
		time.Sleep(2 * disk.ErrorLifetime)
		if st := s.Stats(); !st.Unrepaired || !disk.IsIOError(st.DiskError) {
			t.Errorf("on a dead disk, the statistics are %+v", st)
		}

		isDead.Store(false)
		time.Sleep(2 * disk.ErrorLifetime)
		if st := s.Stats(); st.Unrepaired || st.DiskError != nil || st.Corruptions > 0 {
			t.Errorf("after the fault, the statistics are %+v", st)
		}
	})
}

// Pebble retries loading the statistics of an unreadable table without a pause. The store
// recognizes that job by the name of a function, which an update of Pebble may change.
func TestUnreadableTableCausesNoBusyLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// A busy loop would keep the fake clock from advancing, so the fault ends by itself.
		const maxReads = 5000

		var isFailing atomic.Bool
		var reads atomic.Int64
		isFailing.Store(true)
		openFor(t, healOptions(failing(storeWithSectors(t), &isFailing, syscall.EIO, func(op errorfs.Op) bool {
			return onTable(op) && op.Kind == errorfs.OpFileReadAt && reads.Add(1) < maxReads
		})))

		before := reads.Load()
		time.Sleep(10 * tableStatsRetryDelay)
		if after := reads.Load(); after == before || after >= maxReads {
			t.Errorf("the number of failed reads went from %d to %d, want a slow increase", before, after)
		}
		isFailing.Store(false)
	})
}

// The phases of a store's life.
const opening, serving, closing = "opening", "serving", "closing"

// A fileFault makes one kind of operation fail on some files, from the start of a phase.
type fileFault struct {
	phase string
	kind  errorfs.OpKind
	files string // a part of their paths
	cause syscall.Errno
}

// otherCauses returns the errors other than EIO with which an operation can fail. ext4
// reports damaged metadata as EBADMSG, and network disks return ESTALE and ETIMEDOUT.
func otherCauses(kind errorfs.OpKind) []syscall.Errno {
	if kind.ReadOrWrite() == errorfs.OpIsWrite {
		return []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.ESTALE}
	}
	return []syscall.Errno{syscall.EBADMSG, syscall.ETIMEDOUT, syscall.EACCES, syscall.EMFILE}
}

// Whichever operation fails, the store must end promptly, name the cause in every error,
// and keep all acknowledged writes. The test uses real time, because a store that has
// called OnFatal blocks forever.
func TestErrorInEveryFileOperation(t *testing.T) {
	skiptest.Slow(t)

	t.Parallel()
	live := vfs.NewCrashableMem()
	s := mustOpen(t, faultOptions(live))
	mustPut(t, s, testRef(1, key(0)), nil, faultValue)
	mustSucceed(t, s.flush())
	mustPut(t, s, testRef(1, key(1)), nil, faultValue)
	start := copyFS(live)
	mustClose(t, s)

	// A run without faults shows which operations each phase performs on which files.
	var mu sync.Mutex
	faults := make(map[fileFault]bool)
	mustSucceed(t, runWithFault(copyFS(start), 0, func(phase string, op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()

		for _, files := range []string{
			"", ".sst", ".log", disk.ManifestPrefix, disk.MirrorPrefix, "marker.", "OPTIONS",
			disk.PositionsName, disk.RecordsName,
		} {
			if strings.Contains(op.Path, files) {
				faults[fileFault{phase, op.Kind, files, syscall.EIO}] = true
			}
		}
		return nil
	}))

	addOtherCauses(faults)
	t.Logf("injecting %d faults", len(faults))

	var all sync.WaitGroup
	slots := make(chan struct{}, 96) // most runs spend their time waiting
	for f := range faults {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			if err := runWithFault(copyFS(start), f.cause, f.inject); err != nil {
				t.Errorf("the run with the fault %+v failed: %v", f, err)
			}
		})
	}
	all.Wait()
}

// addOtherCauses repeats some of the faults with errors other than EIO. Each kind of operation
// fails with each error, but only in one phase and on one kind of file, because all combinations
// would take five times as long. The choice is arbitrary, but depends only on the given faults.
func addOtherCauses(faults map[fileFault]bool) {
	byKind := make(map[errorfs.OpKind][]fileFault)
	for f := range faults {
		byKind[f.kind] = append(byKind[f.kind], f)
	}

	for kind, candidates := range byKind {
		slices.SortFunc(candidates, func(a, b fileFault) int {
			return strings.Compare(a.phase+a.files, b.phase+b.files)
		})

		rng := rand.New(rand.NewPCG(uint64(kind), 1))
		for _, cause := range otherCauses(kind) {
			f := candidates[rng.IntN(len(candidates))]
			f.cause = cause
			faults[f] = true
		}
	}
}

func (f fileFault) inject(phase string, op errorfs.Op) error {
	phases := []string{opening, serving, closing}
	hasBegun := slices.Index(phases, phase) >= slices.Index(phases, f.phase)
	if hasBegun && op.Kind == f.kind && strings.Contains(op.Path, f.files) {
		return f.cause
	}
	return nil
}

var faultValue = string(noise(1, MinMemtableBytes/4))

func faultOptions(fs vfs.FS) Options {
	return Options{Dir: testDir, FS: fs, MemtableBytes: MinMemtableBytes, CacheBytes: 1 << 20}
}

// runWithFault opens, uses and closes a store that has two keys, and checks the outcome.
func runWithFault(mem *vfs.MemFS, cause syscall.Errno, inject func(phase string, op errorfs.Op) error) error {
	var phase atomic.Value
	var acknowledged atomic.Int64
	var cloning sync.Mutex
	var hasExited atomic.Bool
	phase.Store(opening)
	acknowledged.Store(2)

	ended := make(chan []error, 1)
	o := faultOptions(errorfs.Wrap(lockedReuseFS{mem, &cloning}, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if hasExited.Load() {
			select {}
		}
		return inject(phase.Load().(string), op)
	})))

	o.closeTimeout = time.Second
	o.diskFullAttempts = 3
	o.OnFatal = func(err error) {
		hasExited.Store(true)
		ended <- []error{err}
		select {} // A real process would have exited.
	}
	go func() { ended <- useStore(o, &phase, &acknowledged) }()

	select {
	case errs := <-ended:
		hasExited.Store(true)
		for _, err := range errs {
			if err != nil && !namesCause(err, cause) {
				return fmt.Errorf("the error has the wrong cause: %w", err)
			}
		}
	case <-time.After(time.Minute):
		return fmt.Errorf("the store hangs while it is %s", phase.Load())
	}

	keys := int(acknowledged.Load())
	cloning.Lock()
	after := copyFS(mem)
	cloning.Unlock()
	return checkKeysSurvive(after, keys)
}

func namesCause(err error, cause syscall.Errno) bool {
	switch {
	case errors.Is(err, ErrStalled):
		return true
	case errors.Is(err, ErrDiskFull):
		return disk.IsDiskFull(cause)
	case errors.Is(err, ErrLocked), errors.Is(err, ErrFormat), errors.Is(err, ErrCorrupt) && !disk.IsIOError(cause):
		return false
	}
	return strings.Contains(err.Error(), cause.Error())
}

// useStore takes a store through all phases, and returns the results of its calls.
func useStore(o Options, phase *atomic.Value, acknowledged *atomic.Int64) (errs []error) {
	s, err := Open(o)
	if err != nil {
		return []error{err}
	}

	phase.Store(serving)
	served := make(chan []error, 1)
	go func() { served <- serveRequests(s, acknowledged) }()

	// A write may wait for space indefinitely, but must not keep the store from closing.
	for isFull := false; errs == nil && !isFull; {
		select {
		case errs = <-served:
		case <-time.After(time.Second):
			isFull = s.engine.space.Check() != nil
		}
	}

	if s.counts.repairs.Load() > 0 {
		errs = append(errs, errors.New("the store claims a repair"))
	}

	phase.Store(closing)
	return append(errs, s.Close())
}

func serveRequests(s *Store, acknowledged *atomic.Int64) []error {
	var err error
	for i := 2; i < 24 && err == nil; i++ { // enough to flush, compact and reuse logs
		var w object.WriteResult
		if w, err = s.Put(testRef(1, key(i)), nil, object.Sibling{Value: []byte(faultValue)}); err == nil {
			err = w.Wait()
		}
		if err == nil {
			acknowledged.Add(1)
		}
	}

	_, getErr := s.Get(testRef(1, key(0)))
	return []error{err, getErr, s.meta.Save("map", []byte("peers"))}
}

func checkKeysSurvive(fs vfs.FS, keys int) error {
	s, err := Open(faultOptions(fs))
	if err != nil {
		return fmt.Errorf("after the fault: %w", err)
	}

	if s.LogLoss() != "" {
		err = fmt.Errorf("after the fault, %s", s.LogLoss())
	}
	for i := range keys {
		if o, getErr := s.Get(testRef(1, key(i))); !slices.Equal(values(o), []string{faultValue}) {
			err = errors.Join(err, fmt.Errorf("key %d is lost", i), getErr)
		}
	}
	return errors.Join(err, s.Close())
}
