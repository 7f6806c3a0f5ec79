// Package storetest opens real stores in memory for the tests of other packages.
//
// A full or slow disk is simulated in the file system, so the store's own handling of it runs too.
// Faults of single calls go through [store.TestHook]. All methods are safe for concurrent use, and
// work inside a synctest bubble if the store was opened in it.
package storetest

import (
	"io"
	"iter"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"starling/store"
	"starling/store/object"
	"starling/store/version"
)

const dir = "data"

// Store is a [store.Store] with methods that inject faults and inspect its contents. The methods
// that return no error report it with t.Errorf, so any goroutine of the test may call them.
type Store struct {
	*store.Store
	t       testing.TB
	disk    *disk
	metrics *prometheus.Registry

	mu     sync.Mutex
	hooks  map[store.Call]func(object.Ref) error
	counts map[store.Call]int
}

// Options configure a store. The zero value is an empty store that does not sync its writes.
type Options struct {
	// Image is the initial content of the store.
	Image Image
	// Sync makes every write wait for a sync of the log, as in production. Without it only
	// registers do, and tests with many writes run faster.
	Sync bool
	// Rand is [store.Options].Rand; it may be nil.
	Rand io.Reader
}

// Open opens an empty store with the zero [Options]. The store is closed when the test ends.
func Open(t testing.TB) *Store {
	t.Helper()
	return Options{}.Open(t)
}

// An Image holds the files of a closed store. Opening an image several times is much faster than
// writing the same objects to several stores. The zero Image is an empty store.
type Image struct{ files vfs.FS }

// NewImage returns the image of a store to which populate has written.
func NewImage(t testing.TB, populate func(*Store)) Image {
	t.Helper()
	s := Open(t)
	populate(s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return Image{s.disk.FS}
}

// Open opens a store, which is closed when the test ends.
func (o Options) Open(t testing.TB) *Store {
	t.Helper()
	s := &Store{
		t:       t,
		disk:    &disk{FS: vfs.NewMem()},
		metrics: prometheus.NewRegistry(),
		hooks:   map[store.Call]func(object.Ref) error{},
		counts:  map[store.Call]int{},
	}

	if o.Image.files != nil {
		if _, err := vfs.Clone(o.Image.files, s.disk.FS, dir, dir); err != nil {
			t.Fatal(err)
		}
	}

	durability := store.None
	if o.Sync {
		durability = store.Sync
	}

	var err error
	s.Store, err = store.Open(store.Options{
		Dir:                 dir,
		FS:                  s.disk,
		Durability:          durability,
		Rand:                o.Rand,
		Metrics:             s.metrics,
		TestHook:            s.intercept,
		CacheBytes:          16 << 20,
		MemtableBytes:       1 << 20,
		HintsMaxBytes:       1 << 30,
		HintsMaxTargetBytes: 1 << 30,
		Limits:              object.Limits{Siblings: -1, Bytes: -1},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.check(s.Close()) })
	return s
}

func (s *Store) intercept(call store.Call, ref object.Ref) error {
	s.mu.Lock()
	s.counts[call]++
	hook := s.hooks[call]
	s.mu.Unlock()

	if hook == nil {
		return nil
	}
	return hook(ref)
}

// Before sets the function that runs before each call of a kind, and whose error fails the call. It
// replaces the previous function, and nil removes it. The hook also sees the calls that the other
// methods of this type make.
func (s *Store) Before(call store.Call, hook func(object.Ref) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hooks[call] = hook
}

// Fail makes all calls of the given kinds return err. With a nil error they succeed again.
func (s *Store) Fail(err error, calls ...store.Call) {
	for _, call := range calls {
		s.Before(call, func(object.Ref) error { return err })
	}
}

// Count returns the number of calls of a kind so far.
func (s *Store) Count(call store.Call) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.counts[call]
}

// Counter returns the value of the store's counter metric with the given name.
func (s *Store) Counter(name string) float64 {
	families, err := s.metrics.Gather()
	s.check(err)
	for _, f := range families {
		if f.GetName() == name {
			return f.GetMetric()[0].GetCounter().GetValue()
		}
	}

	s.t.Errorf("storetest: there is no metric %s", name)
	return 0
}

func (s *Store) check(err error) {
	if err != nil {
		s.t.Helper()
		s.t.Errorf("storetest: %v", err)
	}
}

// MustGet returns the object of a key.
func (s *Store) MustGet(ref object.Ref) object.Object {
	o, err := s.Get(ref)
	s.check(err)
	return o
}

// Put assigns a new dot to sib and stores it, superseding the siblings that the context c covers.
func (s *Store) Put(ref object.Ref, c version.Vector, sib object.Sibling) (object.WriteResult, error) {
	return s.Update(ref, sib.Op, func(object.Object, version.Dot) (version.Vector, object.Sibling, error) {
		return c, sib, nil
	})
}

// MustMerge merges an object into a key, without waiting for the disk.
func (s *Store) MustMerge(ref object.Ref, o object.Object) {
	_, err := s.Merge(ref, o)
	s.check(err)
}

// Remove deletes the object of a key without leaving a tombstone.
func (s *Store) Remove(ref object.Ref) {
	_, _, err := s.Purge(ref, s.MustGet(ref).Hash(ref.Bucket, ref.Key))
	s.check(err)
}

// Entries returns the objects of a partition, ordered by bucket and key.
func (s *Store) Entries(partition uint32) []object.Entry {
	return collect(s, s.Scan(partition, object.Ref{}))
}

// RecordsIn returns the idempotency records of a partition.
func (s *Store) RecordsIn(partition uint32) []object.Record {
	return collect(s, s.Records().Scan(partition, object.Record{}))
}

// AllHints returns the hints for all targets.
func (s *Store) AllHints() (hints []object.Hint) {
	for _, total := range s.Hints().Totals() {
		hints = append(hints, collect(s, s.Hints().Scan(total.Target, object.Ref{}))...)
	}
	return hints
}

// RemoveHint deletes a hint, unless it has changed since it was read.
func (s *Store) RemoveHint(h object.Hint) {
	_, err := s.Hints().Drop(h.Target, h.Ref, h.Object.Hash(h.Ref.Bucket, h.Ref.Key))
	s.check(err)
}

func collect[T any](s *Store, seq iter.Seq2[T, error]) (all []T) {
	for item, err := range seq {
		if err != nil {
			s.check(err)
			break
		}
		all = append(all, item)
	}
	return all
}
