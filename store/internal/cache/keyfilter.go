package cache

import (
	"context"
	"fmt"
	"log/slog"
	"math/bits"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"starling/store/internal/base"
	"starling/store/internal/keys"
)

const (
	// filterShare sets the size of the key filter to CacheBytes/filterShare.
	filterShare = 32
	// keysPerWord is the maximum load at which the filter is still useful. The false positive rate
	// is about 1 in 6 at this load, and 3% at half of it.
	keysPerWord = 16
	// FirstFilterMisses is the number of lookups of absent keys after which the first filter is
	// built.
	FirstFilterMisses = 1024
)

// Filter is an in-memory Bloom filter over all data rows. It lets most puts of new keys skip the
// lookup in Pebble. It is built in the background from the index rows.
//
// Deleted keys are never removed, so the false positive rate grows over time. The filter counts the
// lookups that it failed to prevent, and is rebuilt once they have cost more than a scan of the
// index.
type Filter struct {
	visitRange       RangeVisitor
	words            int
	current          atomic.Pointer[keySet] // nil if there is no filter
	missesUntilBuild atomic.Int64           // lookups of absent keys remaining until the next build
	buildDue         chan struct{}
}

// keySet is a blocked Bloom filter. Each key sets four bits in a single word, so a lookup takes one
// memory access.
type keySet struct {
	words    []atomic.Uint64
	complete atomic.Bool
}

// A RangeVisitor calls visit for each row of the store in [start, end), until visit fails.
type RangeVisitor func(start, end []byte, visit func(key, value []byte) error) error

// NewFilter returns a filter that takes its share of cacheBytes, the store's total cache memory.
// The filter excludes no key until it has been built.
func NewFilter(cacheBytes int64, visitRange RangeVisitor) *Filter {
	words := max(1, int(cacheBytes/filterShare/8))
	f := &Filter{visitRange: visitRange, words: words, buildDue: make(chan struct{}, 1)}
	f.missesUntilBuild.Store(FirstFilterMisses)
	return f
}

func (k *keySet) locate(hash uint64) (word *atomic.Uint64, mask uint64) {
	// Skip the top bits. They select the partition, and a store may hold only a few partitions.
	i, _ := bits.Mul64(hash<<16, uint64(len(k.words)))
	return &k.words[i], 1<<(hash&63) | 1<<(hash>>6&63) | 1<<(hash>>12&63) | 1<<(hash>>18&63)
}

func (k *keySet) add(hash uint64) {
	word, mask := k.locate(hash)
	word.Or(mask)
}

// Add records a new key. It must be called after the commit. A concurrent rebuild of the filter
// then cannot miss the key: either this call adds the key to the new filter, or the rebuild's scan
// starts later and finds the row.
func (f *Filter) Add(hash uint64) {
	if k := f.current.Load(); k != nil {
		k.add(hash)
	}
}

// Excludes reports whether the key with the given hash is definitely absent.
func (f *Filter) Excludes(hash uint64) bool {
	k := f.current.Load()
	if k == nil || !k.complete.Load() {
		return false
	}
	word, mask := k.locate(hash)
	return word.Load()&mask != mask
}

// RecordMiss counts a Pebble lookup that found no row, and triggers a rebuild after enough of them.
func (f *Filter) RecordMiss() {
	if f.missesUntilBuild.Add(-1) == 0 {
		f.buildDue <- struct{}{} // never blocks, because credit is only reset after a receive
	}
}

// Run rebuilds the key filter whenever a rebuild is triggered, until ctx is done.
func (f *Filter) Run(ctx context.Context, log *slog.Logger) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.buildDue:
		}

		if err := f.Build(ctx); err != nil {
			log.Debug("failed to build the key filter; continuing without it", "reason", err)
		}

		// Delay the next rebuild until lookups of absent keys have cost more than the rebuild
		// would. One lookup costs more than scanning keysPerWord index rows.
		f.missesUntilBuild.Store(int64(max(f.words, FirstFilterMisses)))
	}
}

// Build rebuilds the key filter. If it fails, the store is left without a filter.
func (f *Filter) Build(ctx context.Context) error {
	k := &keySet{words: make([]atomic.Uint64, f.words)}
	f.current.Store(k)

	count, maxKeys := 0, len(k.words)*keysPerWord
	err := f.visitRange([]byte{keys.KindIndex}, []byte{keys.KindIndex + 1}, func(key, _ []byte) error {
		if len(key) < keys.LeafBytes {
			return fmt.Errorf("%w: malformed index key %x", base.ErrCorrupt, key)
		}

		count++
		if count > maxKeys {
			return fmt.Errorf("store has more than the %d keys that the filter can hold", maxKeys)
		}
		k.add(xxhash.Sum64(key[keys.LeafBytes:]))
		return ctx.Err()
	})
	if err != nil {
		f.current.Store(nil)
		return err
	}

	k.complete.Store(true)
	return nil
}

// SizeBytes returns the memory that the filter uses.
func (f *Filter) SizeBytes() int64 {
	if k := f.current.Load(); k != nil {
		return 8 * int64(len(k.words))
	}
	return 0
}
