package store

import (
	"errors"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"starling/store/merkle"
	"starling/store/object"
)

// failing is a file system whose operations fail while fail selects them.
func failing(fs vfs.FS, on *atomic.Bool, err error, which func(errorfs.Op) bool) vfs.FS {
	return errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if on.Load() && which(op) {
			return err
		}
		return nil
	}))
}

func onLog(op errorfs.Op) bool   { return strings.HasSuffix(op.Path, ".log") }
func onTable(op errorfs.Op) bool { return strings.HasSuffix(op.Path, ".sst") }

// When a write or sync of the log fails, the store must call the fatal hook, and Wait must not
// succeed for a write that is not on disk.
func TestLogErrorIsFatal(t *testing.T) {
	kinds := map[string]func(errorfs.Op) bool{
		"write": func(op errorfs.Op) bool { return onLog(op) && op.Kind == errorfs.OpFileWrite },
		"sync":  func(op errorfs.Op) bool { return onLog(op) && isSync(op.Kind) },
		"create": func(op errorfs.Op) bool {
			return onLog(op) && (op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpReuseForWrite)
		},
		"dirsync": func(op errorfs.Op) bool { return op.Path == testDir && isSync(op.Kind) },
	}

	for name, which := range kinds {
		for d := range None + 1 {
			t.Run(name+"/"+d.String(), func(t *testing.T) {
				var on atomic.Bool
				fatal := make(chan error, 100)
				o := small(failing(vfs.NewMem(), &on, syscall.EIO, which))
				o.Durability = d
				o.SyncEvery = time.Millisecond
				o.MemtableBytes = MinMemtableBytes

				o.OnFatal = func(err error) {
					select {
					case fatal <- err:
					default:
					}
					select {} // A real process would have exited.
				}

				s := mustOpen(t, o) // never closed, because a real process would have exited
				on.Store(true)
				var kept atomic.Int64
				go func() {
					for i := 0; ; i++ { // Without syncs, the error appears only when a log fills up.
						w, err := s.Put(testRef(1, key(i%100)), nil, object.Sibling{
							Value: make([]byte, 4000),
							Op:    op(i + 1),
						})
						if err != nil {
							t.Error(err)
							return
						}
						if w.Wait() == nil {
							kept.Add(1)
						}
					}
				}()

				err := <-fatal
				wantError(t, err, syscall.EIO)
				if n := kept.Load(); d == Sync && (name == "write" || name == "sync") && n > 0 {
					t.Errorf("%d writes were reported as durable", n)
				}
			})
		}
	}
}

func TestFatalDoesNotReturn(t *testing.T) {
	e := &engine{log: Options{}.mustDefaults(t).Logger, opts: &Options{OnFatal: func(error) {}}}
	defer func() {
		if recover() == nil {
			t.Error("fatal returned to a caller that must not continue")
		}
	}()
	e.fatal(errors.New("x"))
}

func (o Options) mustDefaults(t *testing.T) Options {
	t.Helper()
	o.Dir = "d"
	o, err := o.withDefaults()
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// TestReadErrors fails random reads of tables. A get must return an error or the correct value, and
// never report the key as absent. Only EIO counts as damage, which the tests of the scrub cover.
func TestReadErrors(t *testing.T) {
	var on atomic.Bool
	rng := rand.New(&lockedSource{rng: rand.NewPCG(1, 1)})
	mem := vfs.NewMem()
	o := small(failing(mem, &on, syscall.ETIMEDOUT, func(op errorfs.Op) bool {
		return onTable(op) && op.Kind.ReadOrWrite() == errorfs.OpIsRead && rng.IntN(4) == 0
	}))

	o.MemtableBytes = MinMemtableBytes
	o.CacheBytes = 1
	s := openFor(t, o)
	const n = 300
	for i := range n {
		mustPut(t, s, testRef(1, key(i)), nil, strings.Repeat("v", 500)+key(i))
	}

	if err := s.flush(); err != nil {
		t.Fatal(err)
	}

	on.Store(true)
	failed := 0
	count := func(err error) {
		if err != nil {
			failed++
			if errors.Is(err, ErrCorrupt) || !errors.Is(err, syscall.ETIMEDOUT) {
				t.Errorf("failed read became %v", err)
			}
		}
	}

	for i := range n {
		ref := testRef(1, key(i))
		o, err := s.Get(ref)
		count(err)
		if err == nil {
			wantValues(t, o, strings.Repeat("v", 500)+key(i))
		}

		w, err := s.Put(ref, o.Vector, object.Sibling{Value: []byte(strings.Repeat("v", 500) + key(i))})
		count(err)
		if err == nil && o.Absent() != (len(w.Object.Siblings) == 2) {
			t.Errorf("a put overwrote %d siblings that it could not read", len(o.Siblings))
		}

		if i%20 == 0 {
			keys := 0
			for e, err := range s.Scan(1, object.Ref{}) {
				count(err)
				if err == nil {
					keys++
					if e.Ref.Key != key(keys-1) {
						t.Fatalf("scan gives %s as key %d", e.Ref.Key, keys)
					}
				} else {
					keys = n
				}
			}

			if keys != n {
				t.Errorf("a scan gave %d of %d keys and no error", keys, n)
			}

			if leaves, err := s.Leaves(1); err == nil {
				sum := merkle.Node{}
				for _, l := range leaves {
					sum = sum.Plus(l)
				}
				if sum.Keys != n {
					t.Errorf("leaves of %d keys and no error, want %d", sum.Keys, n)
				}
			} else {
				count(err)
			}
		}
	}

	on.Store(false)
	if failed == 0 {
		t.Error("no read failed")
	}
	checkPartition(t, s, 1)
}

// lockedSource makes a random source safe for the engine's goroutines.
type lockedSource struct {
	busy atomic.Bool
	rng  *rand.PCG
}

// Uint64 implements rand.Source.
func (l *lockedSource) Uint64() uint64 {
	for !l.busy.CompareAndSwap(false, true) {
		runtime.Gosched()
	}
	defer l.busy.Store(false)
	return l.rng.Uint64()
}

func TestOneIOErrorIsNotDamage(t *testing.T) {
	var on atomic.Bool
	o := small(failing(vfs.NewMem(), &on, syscall.EIO, func(op errorfs.Op) bool {
		return onTable(op) && op.Kind == errorfs.OpFileReadAt && on.Swap(false)
	}))

	s := openFor(t, o)
	mustPut(t, s, testRef(1, "k"), nil, "v")
	if err := s.flush(); err != nil {
		t.Fatal(err)
	}

	on.Store(true)
	for _, err := range s.Scan(1, object.Ref{}) {
		if err != nil {
			t.Error(err)
		}
	}

	if on.Load() || len(s.repairer.Damaged()) > 0 {
		t.Errorf("a read has failed: %v; damaged partitions: %v", !on.Load(), s.repairer.Damaged())
	}
}
